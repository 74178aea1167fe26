"""The periodic jobs that an application adds to its pools: schedules, rates and cleanup."""
