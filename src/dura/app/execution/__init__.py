"""One execution of a task's function.

It carries out the decisions of `dura.app.replay`: it calls steps, reads and writes the store, and ends the
run. Begin at `execution`.
"""
