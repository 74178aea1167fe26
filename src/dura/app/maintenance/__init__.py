"""The periodic jobs of an application's pools: spawning scheduled tasks, pacing rate limits, and cleanup."""
