"""What a step can wait for: events, messages, answers and rates."""
