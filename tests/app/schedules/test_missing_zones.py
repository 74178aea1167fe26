"""A worker's system lacks a time zone that another machine has stored, or has outdated rules for it."""

import os
import subprocess
import sys
from contextlib import closing
from datetime import datetime
from importlib.resources import files
from zoneinfo import ZoneInfo

import pytest

from dura import Cron, Dura
from support.processes.waiting import wait_until

pytestmark = pytest.mark.slow

WORKER = """
import datetime, sys, dura
if sys.argv[2] == "False":
    sys.modules["tzdata"] = None
app = dura.Dura(sys.argv[1], name="shop")

@app.task
def remind(at: datetime.datetime | None = None) -> None:
    print("reminded", at and at.tzinfo, flush=True)

with app.workers(1):
    sys.stdin.read()
"""


@pytest.mark.parametrize("has_package", [True, False])
def test_tzdata_supplies_the_zone_or_is_named_as_the_cure(path, tmp_path, has_package):
    app, log = Dura(path, name="shop"), tmp_path / "log"

    @app.task(name="remind")
    def remind(at: datetime | None = None) -> None: ...

    with closing(app.engine):
        app.add_schedule("digest", Cron("* * * * * *", tz="Asia/Calcutta"), remind)
        remind.spawn(datetime(2026, 1, 1, tzinfo=ZoneInfo("Asia/Calcutta")))
    wanted = (
        ["reminded None", "reminded Asia/Calcutta"]
        if has_package
        else ["On this machine", "zone is not known on this system"]
    )
    command, environment = (
        [sys.executable, "-c", WORKER, path, str(has_package)],
        os.environ | {"PYTHONTZPATH": ""},
    )
    with (
        log.open("w") as file,
        subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=file, stderr=file),
    ):
        wait_until(lambda: all(each in log.read_text() for each in wanted))
    assert "delete" not in log.read_text()


@pytest.mark.parametrize(
    ("file", "text", "hour"),
    [
        ("tzdata.zi", "# version 2023c", 4),
        ("tzdata.zi", "# version 2999a", 3),
        ("+VERSION", "2999a", 3),
        ("other", "", 4),
    ],
)
def test_the_newer_rules_of_a_zone_apply(tmp_path, file, text, hour):
    (tmp_path / "Asia").mkdir()
    (tmp_path / "Asia/Almaty").write_bytes(files("tzdata.zoneinfo.Etc").joinpath("GMT-6").read_bytes())
    (tmp_path / file).write_text(text)
    program = (
        "import datetime, dura; "
        "print(dura.Cron('0 9 * * *', tz='Asia/Almaty').after(datetime.datetime(2025, 6, 2, tzinfo=datetime.UTC)).hour)"
    )
    environment = os.environ | {"PYTHONTZPATH": str(tmp_path)}
    assert int(subprocess.check_output([sys.executable, "-c", program], env=environment)) == hour
