"""A task whose arguments do not fit into a worker's memory holds up no other task."""

import pytest

from dura.store.claims import settle_and_claim
from support.stores.claims import claim
from support.stores.stores import rows

pytestmark = pytest.mark.server

LARGE = {"text": "ä" * 1_000_001}


@pytest.mark.parametrize("failing", ["read_params", "decode"])
def test_the_task_is_deferred_until_a_worker_can_read_it(engine, path, clock, monkeypatch, failing):
    real = getattr(settle_and_claim, failing)

    def short_of_memory(*args, **kwargs):
        found = real(*args, **kwargs)
        if len(str(found)) > 1_000_000:
            raise MemoryError
        return found

    large = engine.spawn_task(name="measure", params=LARGE, priority=1)
    small = engine.spawn_task(name="mail", params={})
    with monkeypatch.context() as patch:
        patch.setattr(settle_and_claim, failing, short_of_memory)
        assert claim(engine).task_id == small.task_id
    [(why,)] = rows(path, "SELECT unfit FROM runs WHERE task_id = ?", large.task_id)
    assert "memory" in why
    clock.advance(61)
    task = claim(engine)
    assert (task.task_id, task.attempt, task.params) == (large.task_id, 1, LARGE)
    assert engine.check() == ()
