"""The creation and state changes of tasks and runs, from which the store's operations are composed."""
