"""Making runs due, and handing them to workers."""
