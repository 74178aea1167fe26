"""The actions that operators take on a store, shared by the `dura` command and the terminal monitor.

Each is a subclass of `Request` with its declaration, which `registry` lists and `perform` carries out. Begin
at `action`.
"""
