"""A small pane spends its lines on what tells something."""

import json

from dura.monitor.task.error import traceback_lines
from dura_tui.widgets.text_view import Preview
from tui.support.settling import settled
from tui.support.table_app import drawn, shown


async def test_a_traceback_loses_its_carets_and_the_end_of_long_source_but_none_of_its_error():
    source, message = "charge(" + "card, " * 20 + ")", "the bank does not answer, and has not for a while"
    traceback = (
        f'  File "shop.py", line 3, in pay\n    {source}\n    {"^" * len(source)}\nOSError: {message}\n'
    )
    reason = json.dumps({"type": "OSError", "message": message, "traceback": traceback})
    async with shown([], (40, 12)) as (table, pilot):
        table.display = False
        await pilot.app.mount(preview := Preview())
        preview.put("why", traceback_lines(reason), end=True)
        await settled(pilot.app)
        _, code, *error = (line.strip() for line in drawn(pilot) if line.strip())
        assert (code[:12], code[-1]) == ("charge(card,", "…")
        assert " ".join(error) == f"OSError: {message}"
