#!/bin/sh
# Runs a command as an ordinary user would. If root calls this, the user `nobody` runs it in a copy of the working tree.
#
#     tests/support/runner/as_ordinary_user.sh .venv/bin/pytest tests/db
#
# The copy is in a folder with a space in its name, and the home folder cannot be written. Tests that only root has
# run miss what goes wrong there. It needs a Python that all users have.
set -eu
cd "$(dirname "$0")/../../.."
[ "$(id -u)" = 0 ] && command -v runuser >/dev/null || exec "$@" # macOS has no runuser.

path=/usr/local/bin:/usr/bin:/bin
python=python$(cat .python-version)
if ! runuser -u nobody -- env PATH=$path "$python" -c '' 2>/dev/null; then
    echo "The tests run as root, because the user nobody has no $python in $path." >&2
    exec "$@"
fi

home=$(mktemp -d "/tmp/dura check.XXXXXX")
files=$(mktemp -d "$(tests/support/runner/temporary_folder.sh)/dura check.XXXXXX")
trap 'rm -rf "$home" "$files"' EXIT
trap 'exit 1' HUP INT TERM
chmod 755 "$home" "$files"
mkdir "$home/dura"
git -c safe.directory='*' ls-files -z --cached --others --exclude-standard | tar -c --null -T - | tar -x -C "$home/dura"
chown -R nobody "$home/dura" "$files"

as_nobody() {
    runuser -u nobody -- env -u SHELL -u XDG_CACHE_HOME -u XDG_CONFIG_HOME USER=nobody LOGNAME=nobody HOME="$home" \
        TMPDIR="$files" PATH=$path PIP_NO_CACHE_DIR=1 "$@"
}

cd "$home/dura"
as_nobody "$python" make.py dev --set-up-only
as_nobody "$@"
