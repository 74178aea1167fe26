"""Let a new task replace the old one, even if the old one has begun. The store's state holds the id of the newest task.

Usage: python examples/newest_wins.py [path or address]
"""

import sys
import tempfile
import time
from contextlib import suppress

from dura import Context, Dura, Handle, Limit, TaskNotFound

app = Dura("previews.db")  # Replaced below by the argument, or by a temporary file.


@app.task(limit=Limit("preview:{branch}", 1))  # The new task waits until the old task has stopped.
def preview(ctx: Context, branch: str, commit: int) -> None:
    ctx.step("build", print, "building", commit)
    ctx.wait_for_event(f"built:{branch}:{commit}")
    ctx.step("publish", print, "published", commit)


def on_push(branch: str, commit: int) -> Handle[None]:
    def replace(old_id: str | None) -> str:
        if old_id is not None:
            with suppress(TaskNotFound):  # Cleanup may have removed the old task.
                preview.handle(old_id).cancel()
        return preview.spawn(branch, commit).task_id

    # `replace` is called in a transaction, so this also works when two pushes arrive at the same moment.
    return preview.handle(app.engine.update_state(namespace="previews", key=branch, fn=replace, default=None))


def main():
    with app.workers(2):
        old = on_push("main", 1)
        while old.status() != "sleeping":
            time.sleep(0.01)
        new = on_push("main", 2)
        for commit in (1, 2):
            app.emit(f"built:main:{commit}")  # Stands for the build server's webhook.
        new.result()
    print("build 1 is", old.status())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/previews.db"
        main()
