"""With this folder in PYTHONPATH, the pools of a program and of its processes hold the lock files of macOS."""

from dura.base.system import lock_files

lock_files.KIND = "m"
