"""Everything that exists only for files of dura 1.3.0. Can be deleted when they are no longer supported."""
