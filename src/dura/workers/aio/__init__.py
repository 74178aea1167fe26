"""The event loops on which async tasks run, and how their code reaches the store."""
