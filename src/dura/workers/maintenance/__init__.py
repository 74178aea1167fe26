"""What a pool does besides running tasks: its periodic jobs, and the runner that times them."""
