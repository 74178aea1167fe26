#!/bin/sh
# `make check SCOPE=...`: runs the static checks and several suites side by side.
#
#     sample   the core, and one in ONE_IN of the other tests, chosen by COMMIT
#     ci       the suites that CI runs after the core
#     rest     what `ci` leaves out: the core, the longest searches, the other files on servers, and the types on other systems
#
# Root runs the suites as the user `nobody`, and only the tests with the mark `root` itself.
set -eu
scope=$1
runner=tests/support/runner
longest=$(grep ^tests/ $runner/before_a_release.txt)

# Many tests wait for processes, leases or the disk, and one suite alone leaves the cores idle then. The longest begin first.
suites() {
    make test-server
    # Collecting first compiles the tests and their imports once, not in each process. The suites report its errors.
    "$VENV/bin/pytest" --collect-only >/dev/null || true
    case $scope in
    sample)
        echo "The sample of commit $COMMIT has one in $ONE_IN of the tests beyond the core. To repeat it: make check COMMIT=$COMMIT"
        # The oracle of the alarms is one test of several minutes.
        set -- test-rest test test-postgres test-hosted TEST_PROCESSES=2 \
            PART="--one-in=$ONE_IN --commit=$COMMIT --ignore=tests/simulations/alarms/test_alarms.py"
        ;;
    ci)
        set -- test-rest test-postgres test-hosted test-borrowed test-oldest-sentry test-compat \
            TEST_PROCESSES=3 SERVER_PART=--suite=server-ci FILE_PART="$(printf -- '--ignore=%s ' $longest)"
        ;;
    rest)
        set -- test-postgres test-rest test-hosted test \
            TEST_PROCESSES=3 SERVER_PART=--suite=server-rest FILE_PART="$(printf '%s ' $longest)"
        ;;
    esac
    $runner/leaving_no_files.sh make -k -j2 "$@"
}

case $scope in
sample) static='static PLATFORMS="linux win32 darwin"' ;;
ci) static='static PLATFORMS="linux win32"' ;;
rest) static='static PLATFORMS=darwin' ;;
*)
    echo "There is no scope '$scope'. The scopes are sample, ci and rest." >&2
    exit 2
    ;;
esac

if [ -n "${ONLY_SUITES-}" ]; then
    suites
elif [ "$(id -u)" = 0 ]; then
    # The copy that `nobody` tests has no history, so it is told the commit.
    $runner/as_ordinary_user.sh check SCOPE="$scope" ONLY_SUITES=1 COMMIT="$COMMIT" ONE_IN="$ONE_IN" &
    status=0
    eval "$runner/leaving_no_files.sh make -k $static test-root" || status=1
    wait $! || status=1
    exit $status
else
    eval "make $static"
    suites
fi
