"""What a user can set in the monitor: keys, themes, alerts and bookmarks. Begin at `config`."""
