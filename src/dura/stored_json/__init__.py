"""Values as the JSON that a store holds: writing it, reading it, and its limits."""
