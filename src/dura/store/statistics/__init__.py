"""Records figures for each task name, and finds the unusual ones that the monitor reports.

Begin at `recorder`.
"""
