"""With this folder in PYTHONPATH, the pools of a program and of its processes hold the lock files of macOS."""

from dura.base.system.files import liveness_files

liveness_files.KIND = "m"
