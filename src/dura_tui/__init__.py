"""The terminal monitor of dura: reads a store through `dura.monitor`, acts on it through `dura.engine`.

To read the code, begin at `cli`, and then read `app`.

PYTEST_DONT_REWRITE keeps pytest from warning if this package was imported before it.
"""
