"""The columns of each list, and what has to be read for it. `presentation/table.py` says what a list and a column are."""
