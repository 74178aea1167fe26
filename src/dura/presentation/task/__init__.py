"""One task in words: the parts of its page, and why it is not finished."""
