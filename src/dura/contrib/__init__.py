"""Integrations with other packages. Most of them need an extra.

They use only the public names of dura, apart from the exceptions that `pyproject.toml` lists.
"""
