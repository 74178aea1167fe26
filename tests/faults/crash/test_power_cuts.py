"""A call that has returned survives a simulated power cut. Controls without a sync show that a loss is noticed."""

import shutil
import sqlite3
import sys
from contextlib import chdir
from random import Random

import pytest

from faults.power_cuts.checks import inspect
from faults.power_cuts.recording import compiled_recorder, images, record, run_module, unpack
from support.runner.needs import require_programs
from support.runner.searching import SOAK, SOAK_SEED

pytestmark = [
    pytest.mark.crash,
    pytest.mark.search,
    pytest.mark.slow,
    pytest.mark.release,
    pytest.mark.skipif(sys.platform != "linux", reason="the recorder needs Linux"),
]

SCENARIOS = [
    "creation",
    "adoption",
    "processes",
    "wal_checkpoints",
    "migration store-1.3.0.db",
    "migration store-2.3.0.sql",
    "killed_beside_others",
    "killed_alone",
    "backup",
    "backup_task",
    "restore",
    "way_back",
]
CUTS, BOOTS = (100, 3) if SOAK else (20, 1)


@pytest.fixture(scope="module")
def recorder(tmp_path_factory):
    if sys.platform != "linux":
        pytest.skip("power cuts are simulated only on Linux")
    require_programs("cc", "sqlite3", advice="On Debian, install gcc, libc6-dev and sqlite3.")
    with compiled_recorder(tmp_path_factory.mktemp("recorder")) as library:
        yield library


def inspect_all(named_images, work):
    """Only the folder of an image that fails is kept."""
    for name, image in named_images:
        with chdir(unpack(image, work / name)):
            inspect()
        shutil.rmtree(work / name)


@pytest.mark.parametrize("scenario", Random(SOAK_SEED).sample(SCENARIOS, len(SCENARIOS)))
def test_a_power_cut_loses_nothing_that_was_acknowledged(scenario, recorder, tmp_path):
    rng = Random(f"{SOAK_SEED} {scenario}")
    records = record(scenario, recorder, tmp_path)
    inspect_all(images(records, rng, most=CUTS), tmp_path)
    for name, image in rng.sample(list(images(records, rng, most=5)), BOOTS):
        run_module("checks", [rng.choice(["app", "check", "tasks"])], unpack(image, tmp_path / name))


@pytest.mark.parametrize("control", ["unsynced_checkpoint", "unsynced_restore"])
def test_a_file_that_is_not_synced_loses_commits(control, recorder, tmp_path):
    records = record(control, recorder, tmp_path)
    with pytest.raises(
        (AssertionError, sqlite3.DatabaseError), match=r"is lost|store is damaged|malformed|no such table"
    ):
        inspect_all(images(records, Random(0), ["dropped"]), tmp_path)


def test_synchronous_normal_loses_commits_and_repeats_steps(recorder, tmp_path):
    [(name, image)] = images(record("unsynced_commits", recorder, tmp_path), Random(0), ["dropped"], most=0)
    with pytest.raises(AssertionError, match="an acknowledged call is lost"):
        inspect_all([(name, image)], tmp_path)
    # Without the acknowledgements, only the effects can show the loss.
    lines = image["./ledger"].splitlines(keepends=True)
    image["./ledger"] = b"".join(line for line in lines if not line.startswith(b'["stored"'))
    with pytest.raises(AssertionError, match="a step with once=True repeats"):
        run_module("checks", ["app"], unpack(image, tmp_path / "effects"))
