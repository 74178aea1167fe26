"""What operators do to repair tasks: requeues and their plans, reruns, and step results set manually."""
