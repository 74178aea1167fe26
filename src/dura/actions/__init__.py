"""What operators do, for the `dura` command and the terminal monitor alike.

Each action is a `Request` class in the module of its subject. `perform` carries out one request, and `perform_all` many.
Nothing here knows flags or keys, and importing it does not load the engine.
"""
