"""The lists whose rows are not tasks: queues, workers, schedules, state and the audit log.

Begin at `queues`.
"""
