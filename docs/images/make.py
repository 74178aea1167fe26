"""Creates the images of the monitor for the documentation, with the demo store: `make images`."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from unittest.mock import patch

from textual.pilot import Pilot

from dura_tui.app import DuraApp
from dura_tui.demo import DemoStore
from dura_tui.settings.config import Settings
from dura_tui.views.view import View

SIZE = (100, 28)
HERE = Path(__file__).parent

SCENES = {
    "overview": ["1"],
    "history": ["t", "t"],
    "detail": ["escape", "4", "slash", *"state:failed name:sync_crm", "enter", "enter"],
    "requeue": ["escape", "R"],
    "answer": ["escape", "8", "j", "enter"],
    "conversation": ["escape", "colon", *"assistant", "enter", "m", *"It arrived broken.", "enter"],
}
"""Image names, and the keys to press before each."""


def plain(svg: str) -> str:
    """The image without references to external fonts. Some viewers drop leading spaces unless they are told to keep them."""
    svg = svg.replace("<svg ", '<svg xml:space="preserve" ', 1)
    svg = re.sub(r"@font-face \{.*?\}", "", svg, flags=re.DOTALL)
    return svg.replace("Fira Code, monospace", "ui-monospace, Menlo, Consolas, monospace")


async def settle(pilot: Pilot[None], app: DuraApp) -> None:
    """Wait until the keys have taken effect and the data has been read."""
    await pilot.pause(1.0)
    for _ in range(200):
        if not app.typing:
            break
        await pilot.pause(0.1)
    await pilot.pause(1.0)


async def main() -> None:
    """Let the demo run for a while, then create the images."""
    with (
        patch("getpass.getuser", return_value="mia"),
        patch("socket.gethostname", return_value="office"),
        DemoStore() as demo,
    ):
        await asyncio.sleep(15)
        app = DuraApp(demo.path, demo=True, settings=Settings(utc=True))
        async with app.run_test(size=SIZE) as pilot:
            await settle(pilot, app)
            for name, keys in SCENES.items():
                if name == "history":
                    # The place of a name in the overview depends on what its tasks are doing.
                    app.main.post_message(View.OpenHistory("sync_crm"))
                    await settle(pilot, app)
                for key in keys:
                    await pilot.press(key)
                await settle(pilot, app)
                (HERE / f"{name}.svg").write_text(
                    plain(app.export_screenshot(title="dura-tui --demo")), "utf-8"
                )


if __name__ == "__main__":
    asyncio.run(main())
