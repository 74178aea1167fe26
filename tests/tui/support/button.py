"""How the button of an action's dialog reads on the screen."""

LIT = "   y  "
"""What precedes the button's label if `y` confirms. Otherwise the word `then` stands right before the button."""
