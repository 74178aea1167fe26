#!/bin/sh
# Tries the tests on small mistakes in the source. CONTRIBUTING.md explains the output.
#
#     SUBJECT=fate MUTANTS=100 SEED=1 tests/project/mutation/run.sh [TESTS]
#
# It shuffles all mutants by SEED, skips SKIP and tries MUTANTS. ONLY names mutants instead. functions.py lists the modules
# of each SUBJECT. Each mutant gets about MUTANT_SECONDS of the tests.
set -eu
cd "$(dirname "$0")/../../.."
subject=${SUBJECT:-actions}
if [ $# = 0 ]; then
    case $subject in
    actions) set -- tests/cli/actions tests/cli/reading tests/monitor/filters tests/tui/actions tests/app/requeue tests/app/steps/results ;;
    inputs) set -- tests/cli/events tests/cli/actions tests/tui/actions/each_action tests/tui/answering ;;
    fate) set -- tests/app tests/store tests/simulations/reference_model tests/cli/actions tests/contrib/others/test_sentry.py ;;
    esac
fi
folder=${MUTANT_FOLDER:-build/mutants}
bin=$PWD/.venv/bin
python3 make.py dev --set-up-only
cmp -s constraints.txt "$folder/copy/constraints.txt" ||
    "$bin/python" -m pip install --quiet --constraint constraints.txt --upgrade --target "$folder/packages" --group mutants
rm -rf "$folder/copy"
mkdir "$folder/copy"
cp -Rp src tests docs tools examples pyproject.toml constraints.txt "$folder/copy"
cd "$folder/copy"
TMPDIR=$(tests/support/runner/temporary_folder.sh) PYTHONPATH=$PWD/src:$PWD/../packages DURA_TEST_GROUPS=required "$bin/pytest" \
    -p project.mutation.plugin -qq --capture=sys --tb=line -m 'not crash' --processes="${TEST_PROCESSES:-4}" \
    --seconds="${MUTANT_SECONDS:-15}" --subject="$subject" --mutants="${MUTANTS:-100}" --seed="${SEED:-1}" \
    --skip="${SKIP:-0}" --only="${ONLY-}" "$@"
