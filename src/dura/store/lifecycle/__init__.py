"""How tasks and runs come to be and change their state. Operations are made of these changes."""
