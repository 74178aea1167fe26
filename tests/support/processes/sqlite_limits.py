"""Gives connections SQLite's default limits, which Debian and conda-forge raise: https://sqlite.org/limits.html"""

import functools
import sqlite3

DEFAULTS = {
    sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 32_766,
    sqlite3.SQLITE_LIMIT_EXPR_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_COLUMN: 2000,
    sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 500,
    sqlite3.SQLITE_LIMIT_FUNCTION_ARG: 127,  # Until SQLite 3.48.
    sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH: 50_000,
}


def use_default_limits():
    """Apply them to every connection that this process opens from now on."""
    connect = sqlite3.connect

    @functools.wraps(connect)
    def limited(*arguments, **options):
        connection = connect(*arguments, **options)
        list(map(connection.setlimit, DEFAULTS, DEFAULTS.values()))
        return connection

    sqlite3.connect = limited
