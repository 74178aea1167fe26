"""The operator actions of the monitor, their targets, and the equivalent `dura` commands."""
