"""Intentionally empty. dura creates its stores on `pre_migrate`, which needs an app with a `models` module."""
