"""The widgets that views and dialogs are built from. They do not depend on any screen.

Styled text is passed to them as a `Cell`, which is a tuple of (text, style) pairs called "pieces".
"""
