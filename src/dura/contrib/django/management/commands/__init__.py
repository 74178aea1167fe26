"""The management commands, which Django discovers in this package."""
