"""The command line of `dura-tui`, and what it does without a screen: `--once` and `--watch`. Nothing here loads Textual."""
