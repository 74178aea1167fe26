"""Names the calls that repeat, and remembers the names from which the keys of renamed steps are made."""

from collections.abc import Container, ValuesView

from dura.base.reserved_names import next_result_step
from dura.errors import Unfit
from dura.records.step_outcomes import History


class StepNames:
    """The names that one execution has derived for its calls."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        """How often each name has been used, so that a repeated call gets a new name such as `name #2`."""
        self._missed_waits: dict[str, int] = {}
        """How many waits for each event have ended without it, by the name of the first wait."""
        self._key_names: dict[str, str] = {}
        """Maps each step's current name to the name from which its idempotency key was made."""
        self._renamed: dict[str, str] = {}
        """Maps each former name to the first step that has given it with `was=`."""
        self._shared: set[str] = set()

    # --- repeated calls -------------------------------------------------------------------------------------

    def numbered(self, name: str) -> str:
        """Return a unique step name for the next use of `name`: first `name`, then `name #2`, and so on."""
        count = self._counts[name] = self._counts.get(name, 0) + 1
        return name if count == 1 else f"{name} #{count}"

    def waiting_again(self, name: str) -> str:
        """Return the step name for a wait for a task's result: `name`, or a new name if that wait has timed out.

        Under the old name, the new wait would only get the stored timeout again.
        """
        while name in self._counts:
            name = next_result_step(name)
        return name

    def note_timeout(self, name: str) -> None:
        """Record that a wait for a task's result has timed out, so that the next wait gets a new name."""
        self._counts[name] = 1

    def event_step(self, name: str) -> str:
        """Return the step name for a wait for an event: `name`, or `name #2` if one wait has ended without it."""
        return f"{name} #{self._missed_waits[name] + 1}" if name in self._missed_waits else name

    def note_missed_event(self, name: str) -> None:
        """Record that a wait has ended without its event, so that the function may wait for the event again."""
        self._missed_waits[name] = self._missed_waits.get(name, 0) + 1

    def count_again(self) -> None:
        """Forget all repetitions, because the function starts from the top once more."""
        self._counts.clear()
        self._missed_waits.clear()

    # --- renamed steps --------------------------------------------------------------------------------------

    def first_name(self, name: str, was: str | None, history: History) -> str:
        """Return a step's original name, before any rename. Its idempotency key is made from that name.

        Raises:
            Unfit: `was` is given, but this execution has already made the step's key from another name.
                That happens if `ctx.step_key` was called without `was`.
        """
        first = history.former_names.get(was or name, was or name)
        if self._key_names.setdefault(name, first) != first and was is not None:
            raise Unfit(
                f"step {name!r} was renamed, and its idempotency key must stay the same. Pass the former "
                f"name too: ctx.step_key(Step({name!r}, was={was!r}))."
            )
        return self._key_names[name]

    @property
    def first_names(self) -> ValuesView[str]:
        """What `first_name` has returned, in order of first use."""
        return self._key_names.values()

    def key_name(self, name: str) -> str:
        """Return what `first_name` has returned for a step, or else `name`."""
        return self._key_names.get(name, name)

    def is_newly_shared(self, name: str, first_name: str, asked: Container[str]) -> bool:
        """Whether another step has the key of the renamed step `name`. This is true only once for a key.

        `asked` has the names of the calls that the function has made.
        """
        if name == first_name or first_name in self._shared:
            return False
        is_reused = first_name in asked and name not in asked
        if self._renamed.setdefault(first_name, name) == name and not is_reused:
            return False
        self._shared.add(first_name)
        return True
