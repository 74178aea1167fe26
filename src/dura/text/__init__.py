"""Reading what people type, and writing text for them. Nothing here knows of stores or tasks."""
