"""pgqueuer, claiming and completing tasks in batches of 100 instead of 10."""

from typing import ClassVar

from benchmarks.adapters import pgqueuer


class System(pgqueuer.System):
    """pgqueuer."""

    options: ClassVar[dict[str, int]] = {"batch_size": 100}
