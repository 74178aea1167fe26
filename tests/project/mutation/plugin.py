"""The pytest plugin of `run.sh`, which tries the collected tests on a sample of mutants.

The tests are collected once, and run in forks of that process. Programs that they start are not mutated.
Files beside the copy of the checkout serve later calls: what each test executes, and which tests have caught mutants.
"""

import json
import multiprocessing
import os
import pkgutil
import signal
import socket
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import ExitStack, suppress
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest

from project.mutation.functions import SUBJECTS, all_mutants, digest
from support.postgres.server import QUICK, LocalServer

CATCHES = Path("../catches.jsonl")
LONGEST_TEST = 20
"""Seconds after which a test of the unchanged code is left out."""
HUNG = "did not end in time"
FORK = multiprocessing.get_context("fork")

# The forks inherit these. Their keys are the names of tests or mutants.
items, surveyed, mutants = {}, {}, {}


def pytest_addoption(parser):
    for name in ("mutants", "seed", "skip", "seconds", "processes"):
        parser.addoption(f"--{name}", type=int)
    parser.addoption("--only", type=str.split)
    parser.addoption("--subject", choices=SUBJECTS, default="fate")


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session):
    if session.testsfailed or not session.items:
        return None  # pytest reports that.
    options = session.config.option
    items.update((item.nodeid, item) for item in session.items)
    mutants.update((mutant.name, mutant) for mutant in all_mutants(options.subject))
    shuffled = sorted(mutants, key=lambda name: digest(f"{options.seed} {name}"))
    sample = options.only or shuffled[options.skip :][: options.mutants]
    if unknown := set(sample) - set(mutants):
        raise pytest.UsageError(f"There are no mutants with these names: {' '.join(sorted(unknown))}")
    for package in ("dura.app", "dura.store", "dura.monitor", "dura.cli", "dura_tui.dialogs"):
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            import_module(module.name)  # Otherwise each fork would load them.
    if options.postgres:  # A server of each fork would be slow to start, and be killed with it.
        session.config.add_cleanup((servers := ExitStack()).close)
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        server = LocalServer(**QUICK, listen_addresses="127.0.0.1", port=port)
        os.environ["DURA_TEST_SERVER"] = server.url = f"postgresql://dura@127.0.0.1:{port}/postgres"
        servers.enter_context(server)
    _survey(Path(f"../survey-{options.subject}{'-postgres' * options.postgres}.jsonl"), options.processes)
    survivors, jobs = [], [(name, options.seconds) for name in sample]
    for progress, (name, is_caught, how) in _in_parallel(_judge, jobs, options.processes):
        _say(f"{progress} {name} {how}")
        if not is_caught:
            survivors.append(name)
            _say(mutants[name].diff())
    caught = len(sample) - len(survivors)
    _say(f"Tried {len(sample)} of {len(mutants)} mutants: {caught} caught, {len(survivors)} survived.")
    if survivors:
        _say(f"To try those again: ONLY='{' '.join(sorted(survivors))}' tests/project/mutation/run.sh")
    return True


def _survey(saved, processes):
    """Find out what each test executes, unless that is known and neither its file nor those functions have changed."""
    probes = {probe for function in _functions() for probe in function.probes.values()}
    known, files = {result["test"]: result for result in _read(saved) if not result["failure"]}, {}
    for test, item in items.items():
        result = known.get(test)
        if not (result and result["version"] == _version(item.path) and probes >= set(result["reached"])):
            files.setdefault(item.path, []).append(test)
    for progress, results in _in_parallel(_survey_file, files.values(), processes):
        _say(f"{progress} surveyed {results[0]['test'].partition('::')[0]}")
        for result in results:
            known[result["test"]] = result
            _append(saved, result | {"version": _version(items[result["test"]].path)})
    for test in items:
        if failure := known[test]["failure"]:
            _say(f"Left out {test}. Without a mutant: {failure}")
        else:
            surveyed[test] = known[test] | {"reached": frozenset(known[test]["reached"])}


def _survey_file(*tests):
    results = []
    while left := tests[len(results) :]:
        results += _run(dict.fromkeys(left, LONGEST_TEST), watches=True)
    return results


def _judge(name, seconds):
    mutant, passed = mutants[name], 0
    candidates, left = _likely_first(mutant), {}
    for test in candidates:
        if seconds > 0:
            left[test] = 3 + 3 * surveyed[test]["seconds"]
            seconds -= _cost(test)
    while left:
        for result in _run(left, mutant):
            del left[test := result["test"]]
            if not result["failure"]:
                passed += 1
            elif failure := _confirmed(test, mutant):
                _append(CATCHES, {"function": mutant.function.name, "test": test})
                return name, True, f"caught by {test}" + f", which {HUNG}" * (failure == HUNG)
    return name, False, f"SURVIVED {passed} of the {len(candidates)} tests that execute it"


def _likely_first(mutant):
    """Order the tests that execute a mutant: earlier catchers, then quick tests with a rare file, path or probe."""
    function = mutant.function
    probe, own = function.probe_at(mutant.mutation.source_span), frozenset(function.probes.values())
    catchers = {each["test"] for each in _read(CATCHES) if each["function"] == function.name}
    seen, rank = Counter(), {}
    for test in sorted((test for test in surveyed if probe in surveyed[test]["reached"]), key=_cost):
        reached = surveyed[test]["reached"]
        traits = [items[test].path, reached & own, *reached]
        seen.update(traits)
        rank[test] = (test not in catchers, _cost(test) * min(map(seen.get, traits)))
    return sorted(rank, key=rank.get)


def _cost(test):
    """Waiting counts less than computing, since other mutants use the processor meanwhile."""
    return max(surveyed[test]["cpu"], surveyed[test]["seconds"] / 4)


def _confirmed(test, mutant):
    """Return how a test fails a second time, if it passes without the mutant. Its limit follows the machine's present speed."""
    [control] = _run({test: LONGEST_TEST})
    return not control["failure"] and _run({test: 5 + 10 * control["seconds"]}, mutant)[0]["failure"]


def _run(limits, mutant=None, *, watches=False):
    """Run tests in a fork until one fails or exceeds its limit in seconds. Returns their results."""
    results, (reader, writer) = [], FORK.Pipe(duplex=False)
    with reader, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        fork = FORK.Process(target=_Fork(writer).run, args=(list(limits), mutant, watches, folder))
        with writer:
            fork.start()
        try:
            if not (reader.poll(120) and reader.recv()):
                raise TimeoutError("a fork has not begun its tests within two minutes")
            for test, limit in limits.items():
                try:
                    result = reader.recv() if reader.poll(limit) else {"failure": HUNG}
                except EOFError:
                    result = {"failure": "ended its process"}
                results.append({"test": test, "reached": []} | result)
                if result["failure"]:
                    break
        finally:
            with suppress(ProcessLookupError):
                os.killpg(fork.pid, signal.SIGKILL)
            fork.kill()
            fork.join()
    return results


class _Fork:
    def __init__(self, writer):
        self._writer = writer

    def run(self, tests, mutant, watches, folder):
        os.setsid()
        tempfile.tempdir = os.environ["TMPDIR"] = folder
        reached, chosen = set(), [items[test] for test in tests]
        for function in _functions() if watches else ():
            function.watch(reached)
        if mutant:
            mutant.apply()
        for stream in (1, 2):
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
        chosen[0].config.pluginmanager.register(self)
        self._writer.send("ready")
        for item, following in zip(chosen, [*chosen[1:], None], strict=True):
            reached.clear()
            began, cpu = time.monotonic(), time.process_time()
            item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
            times = {"seconds": time.monotonic() - began, "cpu": time.process_time() - cpu}
            self._writer.send({"failure": None, "reached": list(reached), **times})

    def pytest_runtest_logreport(self, report):
        if report.failed:  # Its teardown may hang.
            self._writer.send({"failure": report.longreprtext[-300:] or "failed"})


def _in_parallel(function, jobs, processes):
    pool = ProcessPoolExecutor(processes, FORK)
    try:
        for done, future in enumerate(as_completed([pool.submit(function, *job) for job in jobs]), 1):
            yield f"[{done}/{len(jobs)}]", future.result()
    finally:
        pool.shutdown(cancel_futures=True)


def _functions():
    return {mutant.function for mutant in mutants.values()}


@cache
def _version(file):
    return digest(file.read_text("utf-8"))


def _read(file):
    return map(json.loads, file.read_text("utf-8").splitlines()) if file.exists() else ()


def _append(file, record):
    with file.open("a", encoding="utf-8") as lines:
        lines.write(json.dumps(record) + "\n")


def _say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()
