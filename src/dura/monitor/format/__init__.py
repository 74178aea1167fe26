"""Turns records into cells, tables and JSON, without a query or a terminal library's widgets.

Begin at `table`.
"""
