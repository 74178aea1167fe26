"""What a user can set or save: keys, colours, alerts, filters, and the view to start with."""
