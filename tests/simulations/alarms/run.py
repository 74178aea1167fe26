"""Scores the verdict on some seeds, and prints the cases that it gets wrong.

    PYTHONPATH=tests python -m simulations.alarms.run 0-30

Tune the rules on seeds below 1000 only. The test uses the others.
"""

# ruff: noqa: T201 - it is a command

import argparse
import logging
from pathlib import Path

from dura.db import read_transaction
from simulations.alarms.cases import Score, cases_of
from simulations.alarms.simulation import START


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("seeds", help="such as 7, 0-30 or 3,10-12")
    parser.add_argument("--verbose", action="store_true", help="print the correct cases too")
    parser.add_argument("--only", default="", metavar="TEXT", help="run the twin and changes with this text")
    parser.add_argument("--no-verdict", action="store_true", help="print only what happens to the tasks")
    parser.add_argument(
        "--keep",
        type=Path,
        metavar="FOLDER",
        help=f"copy each store there at its end; its pools are then dead, and its clock began at {START}",
    )
    args = parser.parse_args()
    if args.keep:
        args.keep.mkdir(parents=True, exist_ok=True)
    # As in the tests, a busy machine must not cut a look short.
    vars(read_transaction)["PART_SECONDS"] = 60.0
    logging.disable()
    changes, operations = Score(), Score()
    for seed in _seeds(args.seeds):
        for case in cases_of(seed, only=args.only, with_looks=not args.no_verdict, keep=args.keep):
            (operations if case.change.is_operation else changes).add(case)
            if args.no_verdict:
                about = case.workload if case.change.kind == "twin" else case.change
                print(f"seed {seed}: {about} | {case.judgement.outcome}: {case.judgement}", flush=True)
            elif args.verbose or case.mistake:
                print(case, flush=True)
    for title, score in (("Changes:", changes), ("Operations:", operations)):
        print(title, f"{score.harmful} harmful, {score.healthy} healthy" if args.no_verdict else score)


def _seeds(text):
    for part in text.split(","):
        first, _, last = part.partition("-")
        yield from range(int(first), int(last or first) + 1)


if __name__ == "__main__":
    main()
