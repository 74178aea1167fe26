"""Files, their locks and the standard streams, on each operating system. Begin at `files`."""
