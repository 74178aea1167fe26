"""Which tests run in the same process of pytest."""

from functools import cache
from pathlib import Path

from xdist.scheduler import LoadScopeScheduling


class Scheduler(LoadScopeScheduling):
    """Hands out single tests, but a module with fixtures of its scope whole: each process would set them up again.

    The mark `xdist_group` cannot do that, since xdist 3.8 silently ignores it with pytest 9.2.
    """

    def _split_scope(self, nodeid: str) -> str:
        module = nodeid.partition("::")[0]
        return module if _has_shared_fixtures(self.config.rootpath, module) else nodeid

    def _pending_of(self, workload: dict[str, dict[str, bool]]) -> int:
        # After each test, xdist would count all finished tests of that process again.
        for scope in [scope for scope, tests in workload.items() if all(tests.values())]:
            del workload[scope]
        return super()._pending_of(workload)


@cache
def _has_shared_fixtures(root: Path, module: str) -> bool:
    return 'scope="module"' in (root / module).read_text("utf-8")
