"""Agents of Pydantic AI in async tasks: calls of models and tools are steps, and approvals are questions."""

# ruff: noqa: ARG001, ARG002 - Pydantic AI fixes the signatures

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterable
from dataclasses import dataclass
from typing import Any, ClassVar

from pydantic_ai import PartDeltaEvent, PartStartEvent, RunContext, TextPart, TextPartDelta, ToolDenied
from pydantic_ai import durable_exec as durable
from pydantic_ai.capabilities import AbstractCapability

from dura import AsyncContext, GiveUp, Question, Step, current_context
from dura.durations import Duration


def _task() -> Any:
    return current_context()


def _unique(name: str) -> str:
    counts = _task().locals.setdefault(__name__, Counter())
    counts[name] += 1
    return name if counts[name] == 1 else f"{name} #{counts[name]}"


def _turn(run: RunContext[Any]) -> str:
    return f"{str(run.run_id).removeprefix(_task().task_id + ':')}/{run.run_step}"


@dataclass
class _AsStep:
    operation: Any

    async def __call__(self, params: Any, *, config: object = None) -> Any:
        operation, kind = self.operation, self.operation.operation_id
        run = getattr(params, "run_context", None) or params.ctx
        if isinstance(kind, durable.ToolsetCallToolId):
            what = f"{params.name} {run.tool_call_id}"
        elif isinstance(kind, durable.ModelRequestId):
            what = "model"
        else:
            what = durable.JournalOperationNamer("").operation_name(kind).lstrip("_")

        async def body() -> Any:
            with durable.durable_unit_scope():
                return operation.result_codec.dump(await operation.handler(params))

        step = Step(_unique(f"{_turn(run)}/{what}"), give_up_on=durable.is_non_retryable)
        return operation.result_codec.load(await _task().step(step, body))


class _Steps(durable.DurableOperationBackend[None]):
    def bind(self, operation: Any) -> Any:
        return _AsStep(operation)

    def config_for_tool(self, operation: Any, *, tool: object, tool_name: str) -> None:
        return None

    def registrations(self) -> tuple[()]:
        return ()


class Durability(durable.BaseDurabilityCapability[Any]):
    """Makes each call of a model or a tool a step. With `stream`, the text of the answers is published there."""

    engine_spec: ClassVar = durable.DurabilityEngineSpec(
        engine_name="dura",
        durable_unit_noun="step",
        durable_container_noun="task",
        codec=durable.JSON_CODEC,
        serialization_failure=lambda error: GiveUp(str(error)),
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        control_flow_error_types=(asyncio.CancelledError,),
    )

    def __init__(self, *, stream: str | None = None, **options: Any) -> None:
        async def publish(run: RunContext[Any], events: AsyncIterable[Any]) -> None:
            async for event in events:
                if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
                    text = event.part.content
                elif isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
                    text = event.delta.content_delta
                else:
                    continue
                if text and _task() is not None:
                    _task().publish(text, stream=stream)

        super().__init__(**({"event_stream_handler": publish} if stream else {}), **options)

    @property
    def in_durable_context(self) -> bool:
        """Whether the caller is in an async task, between its steps."""
        return isinstance(_task(), AsyncContext) and _task().current_step is None

    def get_durable_operation_backend(self) -> _Steps:
        """What turns operations into steps."""
        return _Steps()

    def get_default_run_id(self) -> str | None:
        """An id that is the same in each replay."""
        return f"{_task().task_id}:{_unique(self.name)}" if self.in_durable_context else None


@dataclass
class Approvals(AbstractCapability[Any]):
    """Asks people about each tool call that needs approval, all at once."""

    to: str | None = None
    timeout: Duration | None = None

    async def handle_deferred_tool_calls(self, ctx: RunContext[Any], *, requests: Any) -> Any:
        """Ask, and wait for the answers."""
        task, calls = _task(), requests.approvals
        if not isinstance(task, AsyncContext) or not calls:
            return None
        questions = [
            Question(
                f"{_turn(ctx)}/approve {call.tool_call_id}",
                f"Allow {call.tool_name}?",
                details=call.args_as_dict(),
                to=self.to,
                default=False,
            )
            for call in calls
        ]
        answers = await task.ask_all(*questions, timeout=self.timeout)
        return requests.build_results(
            approvals={
                call.tool_call_id: yes or ToolDenied() for call, yes in zip(calls, answers, strict=True)
            }
        )
