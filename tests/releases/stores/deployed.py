"""The application for `dura replay` in command_lines.py: two tasks of program.py, of which one has gained a step."""

from dura import Context, Dura

app = Dura("released.db", name="released")


@app.task
def limited(ctx: Context, case: str) -> None:
    ctx.step("enter", print, case)
    ctx.wait_for_event("go")


@app.task
def fair(ctx: Context, case: str) -> None:
    ctx.step("audit", print, case)
    ctx.step("enter", print, case)
    ctx.wait_for_event("go")
