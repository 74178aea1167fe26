"""The management commands, which Django discovers in this package. The only one is in `dura`."""
