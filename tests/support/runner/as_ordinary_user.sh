#!/bin/sh
# For root: makes targets of the Makefile as an ordinary user would, on a copy of the working tree.
#
#     tests/support/runner/as_ordinary_user.sh test test-compat
#
# The copy is in a folder with a space in its name, and the home folder cannot be written. Tests that only root has
# run miss what goes wrong there. It needs a Python that all users have.
set -eu
cd "$(dirname "$0")/../../.."
command -v runuser >/dev/null || exec make "$@" # macOS has no runuser

path=/usr/local/bin:/usr/bin:/bin
python=python$(cat .python-version)
if ! runuser -u nobody -- env PATH=$path "$python" -c '' 2>/dev/null; then
    echo "The tests run as root, because the user nobody has no $python in $path." >&2
    exec make "$@"
fi

home=$(mktemp -d "${TMPDIR:-/tmp}/dura check.XXXXXX")
files=$(mktemp -d "$(tests/support/runner/temporary_folder.sh)/dura check.XXXXXX")
trap 'rm -rf "$home" "$files"' EXIT
trap 'exit 1' HUP INT TERM
chmod 755 "$home" "$files"
mkdir "$home/dura"
git -c safe.directory='*' ls-files -z --cached --others --exclude-standard | tar -c --null -T - | tar -x -C "$home/dura"
chown -R nobody "$home/dura" "$files"

cd "$home/dura"
unset MAKEFLAGS VENV XDG_CACHE_HOME XDG_CONFIG_HOME
runuser -u nobody -- env -u SHELL USER=nobody LOGNAME=nobody HOME="$home" TMPDIR="$files" \
    PATH=$path PIP_NO_CACHE_DIR=1 make PYTHON="$python" "$@"
