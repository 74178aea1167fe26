"""Makes small mistakes in functions, one at a time, and prints those that no test notices.

All tests that are not marked `slow` first run once, to show which lines each executes. A mutant then gets
the tests that execute its line. All of that happens in a temporary copy of the checkout.
"""

import argparse
import ast
import difflib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from importlib.util import cache_from_source
from pathlib import Path
from types import CodeType
from typing import Any

from mutmut.mutation.file_mutation import create_mutations

from support.postgres.server import QUICK, LocalServer

_HIDDEN = "#hidden#"
"""Turns the lines of decorators into comments, because mutmut leaves out decorated functions."""


@dataclass(frozen=True, kw_only=True)
class Mutant:
    file: str
    line: int
    executed_line: int
    """The line that a test must execute to notice the mistake. Not every line has bytecode."""
    module: Any
    mutation: Any

    def source(self):
        changed = self.module.deep_replace(self.mutation.original_node, self.mutation.mutated_node)
        return changed.code.replace(_HIDDEN, "")

    def diff(self):
        before = self.module.code.replace(_HIDDEN, "")
        return "\n".join(list(difflib.unified_diff(before.splitlines(), self.source().splitlines(), n=1))[3:])


@dataclass(frozen=True, kw_only=True)
class PassedTest:
    name: str
    seconds: float
    lines: frozenset[tuple[str, int]]


class Checkout:
    """A copy of the working tree, in which pytest runs."""

    def __init__(self, folder, flags):
        self._folder, self._root, self._flags = folder, folder / "dura", flags
        for file in _git("ls-files", "--cached", "--others", "--exclude-standard"):
            if Path(file).is_file():
                (self._root / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(file, self._root / file)

    def survey(self, files, arguments):
        """Run the tests without a mutant, and return those that pass, with their lines in `files`."""
        watching = [f"--watch={file}" for file in files]
        code, passed = self._pytest(["--tb=line", *watching, *arguments])
        if code not in (0, 1) or not passed:
            sys.exit("No mutant was tried, because the tests did not run. pytest says why above.")
        return passed

    def first_failure(self, tests, mutant=None):
        """Return the first of the tests that fails, hangs or ends its process, or None."""
        (chosen := self._folder / "chosen.json").write_text(json.dumps([test.name for test in tests]))
        arguments = ["-x", f"--chosen={chosen}", *sorted({test.name.partition("::")[0] for test in tests})]
        with ExitStack() as stack:
            if mutant:
                stack.callback(self._write, mutant.file, (self._root / mutant.file).read_text("utf-8"))
                self._write(mutant.file, mutant.source())
            timeout = 30 + 5 * sum(test.seconds for test in tests)
            passed = {test.name for test in self._pytest(arguments, timeout, subprocess.DEVNULL)[1]}
        return next((test for test in tests if test.name not in passed), None)

    def _write(self, file, source):
        (self._root / file).write_text(source, "utf-8")
        # Python would take the old bytecode for a file of the same size and second.
        Path(cache_from_source(self._root / file)).unlink(missing_ok=True)

    def _pytest(self, arguments, timeout=None, output=None):
        (log := self._folder / "passed.jsonl").write_text("")
        command = [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-p",
            "project.mutation.plugin",
            f"--passed-log={log}",
        ]
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as files:
            variables = os.environ | {"PYTHONPATH": f"{self._root}/src:{self._root}/tests", "TMPDIR": files}
            variables.pop("PYTHONDONTWRITEBYTECODE", None)
            with subprocess.Popen(
                [*command, *self._flags, *arguments],
                cwd=self._root, env=variables, stdout=output, stderr=output, start_new_session=True,
            ) as process:  # fmt: skip
                try:
                    with suppress(subprocess.TimeoutExpired):
                        process.wait(timeout)
                finally:
                    with suppress(ProcessLookupError):
                        os.killpg(process.pid, signal.SIGKILL)
        return process.returncode, [
            PassedTest(**record | {"lines": frozenset(map(tuple, record["lines"]))})
            for record in map(json.loads, log.read_text().splitlines())
        ]


def main():
    options = _parse_arguments()
    found = [mutant for file, lines in options.lines.items() for mutant in _mutants(file, lines)]
    if not found:
        sys.exit("These lines have no mutants. Only code in functions is mutated.")
    sample = random.Random(options.seed).sample(found, min(options.count, len(found)))
    survivors = 0
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory())).resolve()
        checkout = Checkout(folder, ["--postgres"] if options.postgres else [])
        if options.postgres and "DURA_TEST_SERVER" not in os.environ:
            os.environ["DURA_TEST_SERVER"] = _start_server(stack)
        tests = checkout.survey({mutant.file for mutant in sample}, options.pytest)
        for mutant in sorted(sample, key=lambda each: (each.file, each.line)):
            executing = [test for test in tests if (mutant.file, mutant.executed_line) in test.lines]
            chosen = _choose(executing, options.seconds)
            if catcher := _find_catcher(checkout, mutant, chosen):
                _say(f"{mutant.file}:{mutant.line} caught by {catcher.name}")
            else:
                survivors += 1
                tried = f"{len(chosen)} of the {len(executing)} tests that execute it"
                _say(f"{mutant.file}:{mutant.line} SURVIVED {tried}\n{mutant.diff()}")
    _say(f"Tried {len(sample)} of {len(found)} mutants, and {survivors} survived.")
    return int(survivors > 0)


def _parse_arguments():
    parser = argparse.ArgumentParser(
        prog="tests/project/mutation/run.sh",
        description=__doc__,
        epilog="Arguments after `--` go to pytest's first run, as in `-- -n 4 tests/store`.",
    )
    parser.add_argument("files", nargs="*", metavar="FILE[:LINE]", help="from the top of the checkout")
    parser.add_argument("--since", metavar="COMMIT", help="mutate the lines of src that have changed since")
    parser.add_argument("--count", type=int, default=50, help="the number of mutants to draw (default 50)")
    parser.add_argument("--seed", type=int, default=1, help="another seed draws other mutants")
    parser.add_argument("--seconds", type=float, default=60, help="of tests for each mutant (default 60)")
    parser.add_argument("--postgres", action="store_true", help="run the tests on PostgreSQL")
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    options = parser.parse_args(sys.argv[1:end])
    options.pytest = sys.argv[end + 1 :]
    if bool(options.files) == bool(options.since):
        parser.error("name either files or --since COMMIT")
    options.lines = _changed_lines(options.since) if options.since else {}
    for file, _, line in (each.partition(":") for each in options.files):
        file = os.path.relpath(file)
        if not (file.endswith(".py") and Path(file).is_file() and re.fullmatch(r"\d*", line)):
            parser.error(f"{file} must be a Python file, with at most one line number")
        options.lines.setdefault(file, set()).update([int(line)] if line else _all_lines(file))
    return options


def _changed_lines(commit):
    lines = {
        file: _all_lines(file) for file in _git("ls-files", "--others", "--exclude-standard", "src/*.py")
    }
    for text in _git("diff", "--no-prefix", "--find-renames", "-U0", commit, "--", "src/*.py"):
        if text.startswith("+++ "):
            file = text.removeprefix("+++ ")
        elif (hunk := re.match(r"@@ \S+ \+(\d+)(?:,(\d+))? @@", text)) and hunk[2] != "0":
            lines.setdefault(file, set()).update(range(int(hunk[1]), int(hunk[1]) + int(hunk[2] or 1)))
    return lines


def _git(*arguments):
    done = subprocess.run(["git", *arguments], stdout=subprocess.PIPE, encoding="utf-8", check=False)
    if done.returncode:
        sys.exit(done.returncode)
    return done.stdout.splitlines()


def _all_lines(file):
    return set(range(1, Path(file).read_bytes().count(b"\n") + 2))


def _mutants(file, lines):
    """Yield the mutants in these lines. mutmut leaves out annotations and triple-quoted strings."""
    source = Path(file).read_text("utf-8")
    functions = [
        n for n in ast.walk(ast.parse(source)) if isinstance(n, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    hidden = {
        n
        for each in functions
        if each.decorator_list
        for n in range(each.decorator_list[0].lineno, each.lineno)
    }
    shown = [f"{_HIDDEN}{text}" if n in hidden else text for n, text in enumerate(source.split("\n"), 1)]
    module, mutations, *_ = create_mutations(file, "\n".join(shown))
    with_code = sorted(_lines_with_code(compile(source, file, "exec")))
    for mutation in mutations:
        line, last = mutation.source_span.start_line, mutation.source_span.end_line
        function = next((each for each in functions if each.lineno <= line <= each.end_lineno), None)
        if function and not lines.isdisjoint(range(line, last + 1)):
            body = [n for n in with_code if function.body[0].lineno <= n <= function.end_lineno] or [line]
            executed = max((n for n in body if n <= line), default=body[0])
            yield Mutant(file=file, line=line, executed_line=executed, module=module, mutation=mutation)


def _lines_with_code(code):
    inner = [_lines_with_code(each) for each in code.co_consts if isinstance(each, CodeType)]
    return {line for *_, line in code.co_lines() if line}.union(*inner)


def _start_server(stack):
    """Start one server for all runs of pytest, and return its address. A killed run could not stop its own."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = LocalServer(**QUICK, listen_addresses="127.0.0.1", port=port)
    server.url = f"postgresql://dura@127.0.0.1:{port}/postgres"
    return stack.enter_context(server).url


def _choose(tests, seconds):
    """Return the tests that fit into the time, beginning with quick ones of a file or a path not yet seen."""
    seen, rank, chosen = Counter(), {}, []
    for test in sorted(tests, key=lambda each: each.seconds):
        traits = (test.name.partition("::")[0], test.lines)
        seen.update(traits)
        rank[test] = test.seconds * min(seen[trait] for trait in traits)
    for test in sorted(rank, key=rank.get):
        if seconds > 0:
            chosen.append(test)
            seconds -= test.seconds
    return chosen


def _find_catcher(checkout, mutant, tests):
    """Return a test that fails twice with the mutant and passes without it, or None."""
    size = 10  # Most mutants fail an early test, and it takes long to collect many files.
    while tests:
        failed = checkout.first_failure(tests[:size], mutant)
        if failed and checkout.first_failure([failed], mutant) and not checkout.first_failure([failed]):
            return failed
        tests, size = tests[tests.index(failed) + 1 if failed else size :], size * 5
    return None


def _say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
