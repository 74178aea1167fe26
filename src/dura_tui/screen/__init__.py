"""The one screen below all dialogs: title, tabs, status, and the keys that apply now."""
