"""Compares what a program does on dura with what it does as plain Python, and shrinks a program that differs."""

from dataclasses import asdict, dataclass

from simulations.against_plain_python.durable import Mode, run_durable
from simulations.against_plain_python.generator import generate, smaller, source_of
from simulations.against_plain_python.plain import run_plain
from support.postgres.server import LocalServer


@dataclass(frozen=True, kw_only=True)
class Verdict:
    source: str
    mode: Mode
    differences: dict[str, tuple[object, object]]
    """For each field of `Behaviour` that differs, its value in plain Python and on dura."""
    runs: int
    """How often dura has called the function."""
    effects: int

    def __str__(self) -> str:
        lines = [self.source, "", f"The task was {self.mode}."]
        for aspect, (plain, durable) in self.differences.items():
            lines += [f"{aspect} in plain Python: {plain}", f"{aspect} on dura:         {durable}"]
        return "\n".join(lines)


def judge(source: str, mode: Mode, server: LocalServer | None = None) -> Verdict:
    plain = run_plain(source)
    durable, runs = run_durable(source, mode, server)
    expected, found = asdict(plain), asdict(durable)
    return Verdict(
        source=source,
        mode=mode,
        differences={
            name: (expected[name], found[name]) for name in expected if expected[name] != found[name]
        },
        runs=runs,
        effects=sum(map(len, plain.effects.values())),
    )


def report(seed: int, verdict: Verdict, server: LocalServer | None = None) -> str:
    """Shrink the program of a seed until no single change makes it simpler, and say how it still differs."""
    program = generate(seed)
    while True:
        verdicts = ((each, judge(source_of(each), verdict.mode, server)) for each in smaller(program))
        found = next(((each, its) for each, its in verdicts if its.differences), None)
        if found is None:
            return f"Seed {seed} differs from plain Python. DURA_TEST_SEEDS={seed} repeats it.\n\n{verdict}"
        program, verdict = found
