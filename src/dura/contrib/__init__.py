"""Integrations with other packages. Each is an extra, and uses only the public names of dura."""
