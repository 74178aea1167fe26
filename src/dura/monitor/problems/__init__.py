"""Works out what is wrong with a store, and words each problem with advice. Begin at `collect`."""
