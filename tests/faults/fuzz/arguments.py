"""Generated keyword arguments, and the calls that store a value."""

from collections.abc import Callable
from typing import Any

from hypothesis import strategies as st

from dura import DurableEngine
from faults.fuzz.values import WILD, Values, returning
from support.stores.claims import claim


def some(**plausible: Values) -> Values:
    """Keyword arguments: each plausible, wild or left out."""
    return st.fixed_dictionaries({}, optional={name: values | WILD for name, values in plausible.items()})


def storing(engine: DurableEngine, value: Any) -> dict[str, Callable[[], Any]]:
    """Every call that keeps a value; each can be made once."""
    engine.spawn_many([{"name": "job", "params": None}] * 3)
    tasks = [claim(engine) for _ in range(3)]
    return {
        "params": lambda: engine.spawn_task(name="large", params=value),
        "many": lambda: engine.spawn_many(
            [{"name": "small", "params": 1}, {"name": "large", "params": value}]
        ),
        "result": lambda: engine.complete_run(run_id=tasks[0].run_id, result=value),
        "reason": lambda: engine.fail_run(run_id=tasks[1].run_id, reason={"type": "E", "message": value}),
        "step": lambda: engine.checkpoint(task_id=tasks[2].task_id, step_name="large", fn=returning(value)),
        "payload": lambda: engine.emit_event(event_name="large", payload=value),
        "state": lambda: engine.set_state(namespace="large", key="large", value=value),
        "update": lambda: engine.update_state(namespace="large", key="other", fn=returning(value)),
        "name": lambda: engine.spawn_task(name=value, params=None),
        "key": lambda: engine.set_state(namespace="large", key=value, value=None),
    }
