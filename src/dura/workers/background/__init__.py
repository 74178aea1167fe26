"""What a pool does beside its tasks: periodic jobs, its heartbeat, and reports about running tasks.

Begin at `job_runner`.
"""
