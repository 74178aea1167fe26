"""The dialogs in which an operator fills in and confirms an action. Begin at `confirm`."""
