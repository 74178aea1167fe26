"""The actions that operators take on a store, shared by the `dura` command and the terminal monitor.

Each action is a subclass of `Request`. `perform` carries out one request, and `perform_all` many. This
package knows nothing of command-line flags or key bindings, and importing it does not load the engine.
"""
