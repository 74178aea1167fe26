"""What the monitor does differently from Textual at the terminal.

That covers slow connections, typing ahead, signals and the clipboard. Begin at `driver`.
"""
