"""What operators do to tasks, such as a requeue, with the previews and the audit log.

Begin at `simple_actions`.
"""
