"""What this app adds to `manage.py`. Django looks for it in the folder `commands`."""
