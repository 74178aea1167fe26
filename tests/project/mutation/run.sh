#!/bin/sh
# Installs mutmut and runs mutate.py, from the top of the checkout. Try `--help`.
set -eu
cd "$(dirname "$0")/../../.."
python3 make.py dev --set-up-only
.venv/bin/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt --group mutants
PYTHONPATH=tests exec .venv/bin/python -m project.mutation.mutate "$@"
