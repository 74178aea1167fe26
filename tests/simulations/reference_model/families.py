"""A parent that uses every way to wait for several things, for the model, crash and interleaving tests."""

from typing import Final

from dura import Context, Dura, DurableEngine, Question, process_task

PARTS: Final = 3
QUESTIONS: Final = ("legal", "finance")
POLL_SECONDS: Final = 30


class Program:
    """The parent waits for its children, then for two answers, polls until something is built, and restarts."""

    def __init__(self, engine: DurableEngine) -> None:
        self.engine = engine
        self.app = Dura(engine.db_path)
        self.app.use(engine)
        self.is_built = False
        self.lives: list[list[int]] = []
        """The results of the children in each life that has come to its end."""

        @self.app.task(queue="parts")
        def part(number: int) -> int:
            return number

        @self.app.task(queue="parents")
        def parent(ctx: Context, gathers: bool, first: int = 0) -> None:
            items = range(first, first + PARTS)
            if gathers:
                results = list(ctx.gather(*(ctx.scope(str(item)).spawn(part, item) for item in items)))
            else:
                results = list(ctx.map("parts", part, items))
            ctx.ask_all(*(Question(name, "Agreed?") for name in QUESTIONS))
            ctx.poll("built", lambda: self.is_built, every=POLL_SECONDS)
            ctx.step("note", self.lives.append, results)
            ctx.restart(gathers, first + PARTS)

        self.parent = parent

    def work(self, queue: str, runs: int = 1) -> int:
        """Execute up to so many runs of a queue. Returns how many there were."""
        for done in range(runs):
            task = self.engine.claim_task(worker_id="w", queue=queue)
            if task is None:
                return done
            process_task(self.engine, handlers=self.app.handlers(), task=task)
        return runs

    def asking(self) -> str:
        """Spawn a parent, and work until it waits for its answers. Returns its id."""
        task_id = self.parent.spawn(False).task_id
        for queue in ("parents", "parts", "parents"):
            self.work(queue, PARTS)
        return task_id

    def answer(self, task_id: str, step: str) -> None:
        self.engine.answer_question(task_id=task_id, answer=True, step=step)
