"""Parses text that people type, and formats text for them to read. Nothing here knows of stores or tasks."""
