"""What a run records about its calls, and reads again in a replay."""
