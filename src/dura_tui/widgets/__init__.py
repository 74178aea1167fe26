"""The widgets from which views and dialogs are built. Begin at `live_table`."""
