"""What all other packages use: the clock, ids, states, the log, typed text and the operating system."""
