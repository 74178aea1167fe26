"""Everything that exists only for the files of dura 1.3.0. Begin at `upgrade`."""
