"""Records the fixtures of this folder's tests. See `PYTHONPATH=src:tests python -m releases.stores.record --help`."""

import argparse
import gzip
import json
import logging
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from releases.manual import freezing
from releases.stores import checksums, dumps, history, stored_keys
from releases.stores.world import EARLY_RELEASES, FIXTURES

TESTS = FIXTURES.parent


def main() -> None:
    parser = argparse.ArgumentParser(description="Record what a release has written or offers.")
    commands = parser.add_subparsers(dest="what", required=True)
    for what, about in (
        ("stores", "stores with unfinished tasks"),
        ("surface", "names, flags, output and settings"),
        ("programs", "the code of the manual and the examples"),
    ):
        commands.add_parser(what, help=about).add_argument("version", choices=history.COMMITS)
    commands.add_parser("checksums", help="the SQL of a version that has none yet")
    commands.add_parser("keys", help="the keys of the stored JSON, for a new format")
    arguments = parser.parse_args()
    if arguments.what == "checksums":
        _write_json("checksums", checksums.extended(checksums.recorded(), checksums.present()))
        return
    if arguments.what == "keys":
        _record_keys()
        return
    if problem := history.missing(arguments.version):
        sys.exit(problem)
    with tempfile.TemporaryDirectory() as folder:
        history.extract(arguments.version, Path(folder))
        if arguments.what == "stores":
            _record_stores(Path(folder), arguments.version)
        elif arguments.what == "programs":
            freezing.freeze(Path(folder), FIXTURES / f"documented-{arguments.version}")
        else:
            _write_json(
                f"surface-{arguments.version}", _run(Path(folder), "programs.surface", arguments.version)
            )


def _record_keys() -> None:
    logging.disable()  # Many of the tasks fail on purpose.
    with tempfile.TemporaryDirectory() as folder:
        present = stored_keys.present(Path(folder))
    stored_keys.require_new_format(stored_keys.recorded(), present)
    _write_json("stored-keys", present)


def _record_stores(release: Path, version: str) -> None:
    def leave_tasks(address: str) -> Any:
        world = _run(release, "stores.begin", address, version)
        if version == "2.13.0":
            _run(release, "stores.interrupt", address, given=world)
        return world

    file = release / "store.db"
    _write_store(f"store-{version}", leave_tasks(str(file)), dumps.dump_file(file), release)
    if version not in EARLY_RELEASES:
        from support.postgres.server import LocalServer

        with LocalServer(fsync="off") as server:
            world = leave_tasks(f"{server.url}&schema={dumps.SCHEMA}")
            _write_store(f"store-{version}-postgres", world, dumps.dump_server(server.url), release)


def _run(release: Path, module: str, *arguments: str, given: Any = None) -> Any:
    """Run a module of `tests/releases` with the release's code. Returns the JSON that it prints, if any."""
    done = subprocess.run(
        [sys.executable, "-m", f"releases.{module}", *arguments],
        env=os.environ | {"PYTHONPATH": f"{release / 'src'}{os.pathsep}{TESTS}"},
        input=json.dumps(given), cwd=release, capture_output=True, text=True, check=False, timeout=300,
    )  # fmt: skip
    if done.returncode:
        sys.exit(done.stderr)
    return json.loads(done.stdout or "null")


def _write_store(name: str, world: dict[str, Any], script: str, release: Path) -> None:
    script = re.sub(r'(File \\*")[^"]*/', r"\1", script)  # In tracebacks.
    for folder in (release, sys.prefix, sys.base_prefix, TESTS):  # In stacks and messages.
        script = script.replace(str(folder), "/srv")
    (FIXTURES / f"{name}.sql.gz").write_bytes(gzip.compress(script.encode(), mtime=0))
    _write_json(name, world)


def _write_json(name: str, document: dict[str, Any]) -> None:
    """Write one line for each entry of the second level."""

    def section(value: Any) -> str:
        if not isinstance(value, dict):
            return json.dumps(value)
        entries = ",\n".join(f"  {json.dumps(key)}: {json.dumps(value[key])}" for key in sorted(value))
        return f"{{\n{entries}\n}}"

    sections = ",\n".join(f'"{key}": {section(value)}' for key, value in document.items())
    (FIXTURES / f"{name}.json").write_text(f"{{\n{sections}\n}}\n", "utf-8")


if __name__ == "__main__":
    main()
