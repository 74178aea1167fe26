"""The arguments of `dura-tui`, and the modes `--once` and `--watch`, which print without loading Textual."""
