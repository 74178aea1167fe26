"""The monitor's main screen, which has the title, tabs, views, status line and key line."""
