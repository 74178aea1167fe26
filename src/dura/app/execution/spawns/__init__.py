"""The spawns and sends of an execution: between its steps, inside them, and in transactions.

Begin at `spawns`.
"""
