#!/bin/sh
# Runs a command, and fails if it has left a new file in the current folder. Caches and `build` do not count.
#
# Git would not show such a file, since .gitignore hides stores.
set -eu
files() {
    find . \( -name .git -o -name .venv -o -path ./build -o -name __pycache__ -o -name '.*_cache' -o -name .hypothesis \) -prune -o -print | sort
}
before=$(mktemp)
trap 'rm -f "$before"' EXIT
files >"$before"
status=0
"$@" || status=$?
left=$(files | comm -13 "$before" -)
if [ -n "$left" ]; then
    printf 'The tests have left these files in the checkout. A test keeps its files in tmp_path.\n%s\n' "$left" >&2
    exit 1
fi
exit "$status"
