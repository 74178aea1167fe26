"""The requests that a `Monitor` takes, and the records that the engine and the monitor return.

All are frozen dataclasses, which `dataclasses.asdict` converts to dicts. It leaves out properties, since those are computed from
the other fields. These rules hold for the monitor's records:

- A time is a datetime in UTC. It is None if it means "never" or "not yet", or if the stored text is not a valid time.
- A value, such as a task's arguments or a step's result, is JSON text as it is stored. A value is cut after 64 KiB in lists, and
  after 256 KiB in a task's detail. It then ends with `…`.
- A field that is called `capped`, or whose name ends with `_capped`, is true if counting stopped at a limit. The real number may
  then be higher.

The engine's records, such as `TaskInfo` and `OpenQuestion`, differ in two ways: their times are text, and their values are decoded.

A *run* is a numbered row in the store. A task gets a new run when a step or the task is retried, and at a `ctx.restart` or a
requeue. The records call the run's number the task's attempt, so a failed attempt of a task is a failed run. A *round* is a task's
life between two calls of `ctx.restart`. A *form* describes what a value must look like, in a small part of JSON Schema.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dura.lazy import lazy_dir, lazy_exports

_LAZY: Final = {
    "calls": (
        "BulkAction",
        "ClaimedTask",
        "Emitted",
        "FailureInfo",
        "Finding",
        "OpenQuestion",
        "SentMessage",
        "TaskInfo",
        "TaskRef",
        "maker",
    ),
    "choices": ("KnownWords", "Removable", "StepCount"),
    "constants": ("ON_TASKS",),
    "conversation": ("Conversation", "MessageRow", "MessageState", "Passage"),
    "discrepancies": ("Discrepancy", "TasksWithDiscrepancy"),
    "health": ("FailingTasks", "Symptom"),
    "history": ("History", "HistoryPoint", "HistoryQuery"),
    "numbers": ("FailureBurst", "FailureGroup", "TaskTimes", "Throughput"),
    "other_arguments": ("OtherArguments", "TasksWithOtherArguments"),
    "pacing": ("Debouncing", "RateWait"),
    "pools": ("BlockedLoop", "PoolRow", "RegisteredTask", "StackFrame", "StepInProgress"),
    "progress": ("Progress", "Remaining"),
    "queues": (
        "AddedSchedules",
        "KeyLimit",
        "PausedQueue",
        "QueueLimit",
        "QueueRow",
        "ScheduledTask",
        "ScheduleRow",
    ),
    "reasons": ("Cause", "Holdup", "OpenFailures", "Reason"),
    "requests": ("TASK_SORTS", "AuditQuery", "Condition", "FailureKey", "TaskQuery", "Want"),
    "rows": (
        "Approval",
        "AttemptRow",
        "AwaitedEvent",
        "CountRow",
        "DeferredTasks",
        "Descendant",
        "EventRow",
        "Family",
        "Lease",
        "Loss",
        "LostRun",
        "PayloadTemplate",
        "Question",
        "SeenTask",
        "Sleeper",
        "TaskDetail",
        "TaskRow",
        "Waiter",
        "WorkerRow",
    ),
    "snapshot": ("AuditPage", "FailedTasks", "FailureGroups", "Snapshot", "TaskPage"),
    "state": ("AuditRow", "NamespaceRow", "StateRow"),
    "steps": (
        "AbandonedStep",
        "CheckpointRow",
        "FailedCall",
        "ResultForm",
        "RetryingTasks",
        "StepRetry",
        "UndoStatus",
    ),
    "store_file": ("StoreFile", "StoreServer"),
    "task_info": ("AttemptInfo", "FullTaskInfo"),
    "write_faults": ("WriteFault",),
}
"""Names by their modules, which are loaded when they are first used."""

if TYPE_CHECKING:
    from dura.records.calls import (
        BulkAction,
        ClaimedTask,
        Emitted,
        FailureInfo,
        Finding,
        OpenQuestion,
        SentMessage,
        TaskInfo,
        TaskRef,
        maker,
    )
    from dura.records.choices import KnownWords, Removable, StepCount
    from dura.records.constants import ON_TASKS
    from dura.records.conversation import Conversation, MessageRow, MessageState, Passage
    from dura.records.discrepancies import Discrepancy, TasksWithDiscrepancy
    from dura.records.health import FailingTasks, Symptom
    from dura.records.history import History, HistoryPoint, HistoryQuery
    from dura.records.numbers import FailureBurst, FailureGroup, TaskTimes, Throughput
    from dura.records.other_arguments import OtherArguments, TasksWithOtherArguments
    from dura.records.pacing import Debouncing, RateWait
    from dura.records.pools import BlockedLoop, PoolRow, RegisteredTask, StackFrame, StepInProgress
    from dura.records.progress import Progress, Remaining
    from dura.records.queues import (
        AddedSchedules,
        KeyLimit,
        PausedQueue,
        QueueLimit,
        QueueRow,
        ScheduledTask,
        ScheduleRow,
    )
    from dura.records.reasons import Cause, Holdup, OpenFailures, Reason
    from dura.records.requests import (
        TASK_SORTS,
        AuditQuery,
        Condition,
        FailureKey,
        TaskQuery,
        Want,
    )
    from dura.records.rows import (
        Approval,
        AttemptRow,
        AwaitedEvent,
        CountRow,
        DeferredTasks,
        Descendant,
        EventRow,
        Family,
        Lease,
        Loss,
        LostRun,
        PayloadTemplate,
        Question,
        SeenTask,
        Sleeper,
        TaskDetail,
        TaskRow,
        Waiter,
        WorkerRow,
    )
    from dura.records.snapshot import (
        AuditPage,
        FailedTasks,
        FailureGroups,
        Snapshot,
        TaskPage,
    )
    from dura.records.state import AuditRow, NamespaceRow, StateRow
    from dura.records.steps import (
        AbandonedStep,
        CheckpointRow,
        FailedCall,
        ResultForm,
        RetryingTasks,
        StepRetry,
        UndoStatus,
    )
    from dura.records.store_file import StoreFile, StoreServer
    from dura.records.task_info import AttemptInfo, FullTaskInfo
    from dura.records.write_faults import WriteFault
else:
    __getattr__ = lazy_exports(__name__, _LAZY)
    __dir__ = lazy_dir(__name__)

__all__ = [
    "ON_TASKS",
    "TASK_SORTS",
    "AbandonedStep",
    "AddedSchedules",
    "Approval",
    "AttemptInfo",
    "AttemptRow",
    "AuditPage",
    "AuditQuery",
    "AuditRow",
    "AwaitedEvent",
    "BlockedLoop",
    "BulkAction",
    "Cause",
    "CheckpointRow",
    "ClaimedTask",
    "Condition",
    "Conversation",
    "CountRow",
    "Debouncing",
    "DeferredTasks",
    "Descendant",
    "Discrepancy",
    "Emitted",
    "EventRow",
    "FailedCall",
    "FailedTasks",
    "FailingTasks",
    "FailureBurst",
    "FailureGroup",
    "FailureGroups",
    "FailureInfo",
    "FailureKey",
    "Family",
    "Finding",
    "FullTaskInfo",
    "History",
    "HistoryPoint",
    "HistoryQuery",
    "Holdup",
    "KeyLimit",
    "KnownWords",
    "Lease",
    "Loss",
    "LostRun",
    "MessageRow",
    "MessageState",
    "NamespaceRow",
    "OpenFailures",
    "OpenQuestion",
    "OtherArguments",
    "Passage",
    "PausedQueue",
    "PayloadTemplate",
    "PoolRow",
    "Progress",
    "Question",
    "QueueLimit",
    "QueueRow",
    "RateWait",
    "Reason",
    "RegisteredTask",
    "Remaining",
    "Removable",
    "ResultForm",
    "RetryingTasks",
    "ScheduleRow",
    "ScheduledTask",
    "SeenTask",
    "SentMessage",
    "Sleeper",
    "Snapshot",
    "StackFrame",
    "StateRow",
    "StepCount",
    "StepInProgress",
    "StepRetry",
    "StoreFile",
    "StoreServer",
    "Symptom",
    "TaskDetail",
    "TaskInfo",
    "TaskPage",
    "TaskQuery",
    "TaskRef",
    "TaskRow",
    "TaskTimes",
    "TasksWithDiscrepancy",
    "TasksWithOtherArguments",
    "Throughput",
    "UndoStatus",
    "Waiter",
    "Want",
    "WorkerRow",
    "WriteFault",
    "maker",
]
