"""Judges the health of each task name by comparing its recent statistics with its usual ones.

`measuring` reads the current state, `usual` and `lives` learn the baseline, and `rules` compares the two. A
finding, such as "stuck" or "slower", is called a symptom.
"""
