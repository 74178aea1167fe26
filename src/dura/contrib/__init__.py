"""Integrations with other packages, most of which need an extra.

They use only the public names of dura, apart from the exceptions that `pyproject.toml` lists. Begin at
`sentry`, which is a short example.
"""
