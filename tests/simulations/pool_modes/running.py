"""Runs `shop.py` in one way, with a folder, a database and a process of its own."""

import asyncio
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
import uuid
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from simulations.pool_modes.catalog import DJANGO, FILES, WAYS, Way
from simulations.pool_modes.comparison import differences
from support.processes import forked

APP = Path(__file__).with_name("shop.py")
_START_AND_STOP_SECONDS = 18


def differences_in(
    name: str, folder: Path, server, *, with_sqlalchemy: bool, within: float
) -> dict[str, str]:
    """Run a way, and say how its cases differ. A case is stuck if it has not ended after `within` seconds."""
    shutil.copy(APP, folder)
    for path, text in FILES.items():
        (folder / path).parent.mkdir(exist_ok=True)
        (folder / path).write_text(text)
    paths = filter(None, [os.environ.get("PYTHONPATH"), str(APP.parents[2])])
    with _new_database(server) if server else nullcontext(str(folder / "shop.db")) as store:
        env = os.environ | {
            "STORE": store,
            "WITH_SQLALCHEMY": "1" if with_sqlalchemy else "",
            "PYTHONPATH": os.pathsep.join(paths),
            "PATH": os.pathsep.join([os.path.dirname(sys.executable), *os.get_exec_path()]),
        }
        env.pop("DJANGO_SETTINGS_MODULE", None)
        command = [sys.executable, "-m", "simulations.pool_modes.running", name, str(within)]
        with forked.Popen(command, cwd=folder, env=env, start_new_session=True) as program:
            try:
                assert program.wait(within + _START_AND_STOP_SECONDS) == 0, "see the captured output"
            finally:
                # macOS refuses to signal a group that has only zombies.
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(program.pid, signal.SIGKILL)
    return json.loads((folder / "differences.json").read_text())


@contextmanager
def _new_database(server):
    import psycopg

    name = f"ways_{uuid.uuid4().hex}"
    address, _, query = server.url.partition("?")
    with psycopg.connect(server.url, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
        try:
            yield f"{address.rpartition('/')[0]}/{name}?{query}"
        finally:
            connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


def _run_way(name: str, deadline: float) -> dict[str, str]:
    way = WAYS[name]
    if DJANGO.items() <= way.env.items():
        import django

        os.environ.update(DJANGO)
        django.setup()
    import shop

    if name == "sandbox":
        from dura.testing import Sandbox

        with Sandbox() as sandbox:
            return _run_cases(shop, way, deadline, sandbox.advance)
    if name == "app.aworkers":
        return asyncio.run(_run_on_loop(shop, way, deadline))
    if name == "app.workers":
        with shop.app.workers():
            return _run_cases(shop, way, deadline)
    return _run_command(shop, way, deadline)


async def _run_on_loop(shop, way: Way, deadline: float) -> dict[str, str]:
    async with shop.app.aworkers():
        return await asyncio.to_thread(_run_cases, shop, way, deadline)


def _run_command(shop, way: Way, deadline: float) -> dict[str, str]:
    def pause(seconds: float) -> None:
        assert workers.poll() is None, f"the workers have ended early, with the code {workers.returncode}"
        time.sleep(seconds)

    words = [word.format(store=shop.STORE) for word in way.command.split()]
    with subprocess.Popen(
        [*shlex.split(way.wrapper), sys.executable, *words], env=os.environ | way.env
    ) as workers:
        try:
            found = _run_cases(shop, way, deadline, pause)
            # Stuck workers may not stop before this process is killed.
            sys.stderr.writelines(f"{name}: {text}\n" for name, text in found.items())
        finally:
            workers.terminate()
    if workers.returncode:
        found["clean exit"] = f"the exit code is {workers.returncode}"
    if Path("stray.db").exists():
        found["one store"] = "a second store was created"
    return found


def _run_cases(shop, way: Way, deadline: float, pause=time.sleep) -> dict[str, str]:
    with shop.app.transaction() as tx:
        tx.execute("CREATE TABLE book (entry TEXT)")
    together = {name: case for name, case in shop.CASES.items() if case.needs.isdisjoint(way.lacks.split())}
    handles = {}
    for cases in [together, shop.FORKING, *({name: shop.DISRUPTIONS[name]} for name in way.survives.split())]:
        for name, case in cases.items():
            handles[name] = case.task.options(meta={"case": name}).spawn(*case.args)
        if not _wait_for(list(handles.values()), deadline, pause):
            break
    return differences(
        together | shop.FORKING | shop.DISRUPTIONS, {name: handle.info() for name, handle in handles.items()}
    )


def _wait_for(waiting: list, deadline: float, pause) -> bool:
    """Return whether all these tasks have ended in time."""
    while waiting and time.monotonic() < deadline:
        if waiting[-1].status() in ("completed", "failed", "cancelled"):
            waiting.pop()
        else:
            pause(0.1)
    return not waiting


if __name__ == "__main__":
    Path("differences.json").write_text(
        json.dumps(_run_way(sys.argv[1], time.monotonic() + float(sys.argv[2])))
    )
