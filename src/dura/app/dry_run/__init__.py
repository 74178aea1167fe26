"""Dry runs: replays stored tasks against new code without calling steps or writing (`dura replay`)."""
