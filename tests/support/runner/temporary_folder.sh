#!/bin/sh
# Prints the folder for the files of the tests: TMPDIR if it is set, else one in memory if there is room, else /tmp.
#
# Syncing and removing stores on a disk takes much of the tests' time, and no test cuts the power.
# Containers often have only 64 MB in /dev/shm, or allow no programs there.
if [ -n "${TMPDIR:-}" ]; then
    echo "$TMPDIR"
elif [ -w /dev/shm ] && [ "$(df -Pk /dev/shm | awk 'NR == 2 {print $4}')" -ge 4000000 ] &&
    ! grep -qs ' /dev/shm .*noexec' /proc/mounts; then
    echo /dev/shm
else
    echo /tmp
fi
