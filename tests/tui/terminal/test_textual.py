"""The private parts of Textual that the monitor uses: those in `diff_output.py`, and its driver.

A release of Textual may change them at any time. Then one of the first tests here fails and names what has changed. The others show that
the monitor still works, and only sends more bytes.
"""

import inspect
import pkgutil
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest
from textual._compositor import ChopsUpdate, LayoutUpdate
from textual.app import App
from textual.geometry import Region
from textual.screen import Screen

import dura_tui
from dura import DurableEngine
from dura_tui.app import DuraApp
from dura_tui.terminal import diff_output
from support.processes.waiting import wait_until
from support.stores.stores import Address
from tui.support.far_end import Terminal

pytestmark = pytest.mark.slow


def test_an_app_writes_updates_with_the_method_that_drawing_replaces() -> None:
    assert list(inspect.signature(App._display).parameters) == ["self", "screen", "renderable"]


def test_a_screen_renders_with_the_method_that_drawing_holds_back() -> None:
    source = inspect.getsource(Screen)  # The harness replaces the method itself.
    assert "def _compositor_refresh(self)" in source
    assert "self._dirty_widgets.clear()" in source
    assert "self._repaint_required = True" in source


def test_updates_of_a_region_hold_what_drawing_reads() -> None:
    update = LayoutUpdate([], Region())
    assert vars(update).keys() >= diff_output._LAYOUT
    assert callable(update.render_segments)


def test_updates_of_parts_of_lines_hold_what_drawing_reads() -> None:
    update = ChopsUpdate([], [], [])
    assert vars(update).keys() >= diff_output._CHOPS
    assert callable(update.render_segments)


@pytest.mark.posix(reason="Textual's driver for Linux needs termios")
def test_the_driver_for_linux_has_the_methods_and_signal_handlers_that_ours_builds_on() -> None:
    from textual.drivers.linux_driver import LinuxDriver

    from dura_tui.terminal.driver import Driver

    assert DuraApp("shop.db").driver_class is Driver
    replaced = {name for name in vars(Driver) if not name.startswith("_")}
    called = {"suspend_application_mode", "resume_application_mode", "send_message", "SignalResume"}
    assert (replaced | called) - set(dir(LinuxDriver)) == set()
    for method, name in (
        ("__init__", "SIGTSTP"),
        ("__init__", "SIGCONT"),
        ("start_application_mode", "SIGWINCH"),
    ):
        assert f"signal.signal(signal.{name}," in inspect.getsource(getattr(LinuxDriver, method))


# --- where else they are used -----------------------------------------------------------------------------------------

PRIVATE = re.compile(r"(?:self|cls|super\(\))\.(_[a-z]\w*)|def (_[a-z]\w*)")


@cache
def names_in(owner: type) -> set[str]:
    """The private names that a class uses of itself."""
    return {name for pair in PRIVATE.findall(inspect.getsource(owner)) for name in pair if name}


def classes() -> Iterator[type]:
    """All classes of the monitor that have one of Textual's above them."""
    for module in pkgutil.walk_packages(dura_tui.__path__, "dura_tui."):
        if not module.name.endswith("__main__"):
            for owner in vars(import_module(module.name)).values():
                if (
                    inspect.isclass(owner)
                    and owner.__module__ == module.name
                    and App.__mro__[-2] in owner.__mro__
                ):
                    yield owner


@pytest.mark.posix(reason="it imports every module, and the driver for Linux needs termios")
def test_no_class_outside_drawing_uses_or_hides_a_private_name_of_its_textual_base() -> None:
    used = {
        f"{owner.__qualname__}.{name}"
        for owner in classes()
        for base in owner.__mro__
        if base.__module__.startswith("textual.")
        for name in names_in(owner) & names_in(base)
    }
    assert used == {"DrawingApp._display", "HoldingScreen._compositor_refresh"}


def test_no_module_imports_a_private_module_of_textual() -> None:
    files = Path(str(dura_tui.__file__)).parent.rglob("*.py")
    assert [
        str(file) for file in files if re.search(r"(from|import) textual[\w.]*\._", file.read_text("utf-8"))
    ] == []


# --- without them -----------------------------------------------------------------------------------------------------

PROGRAM = """
import re
import sys
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

module, name, path = sys.argv[1:]

class Renaming(SourceFileLoader):
    def get_code(self, fullname):
        return compile(re.sub(rf"{name}\\\\b", f"{name}_now", Path(self.path).read_text()), self.path, "exec")

class Finder(PathFinder):
    @classmethod
    def find_spec(cls, fullname, path=None, target=None):
        spec = super().find_spec(fullname, path, target)
        if fullname.startswith(module) and spec and spec.origin and re.search(rf"{name}\\\\b", Path(spec.origin).read_text()):
            spec.loader = Renaming(fullname, spec.origin)
        return spec

sys.meta_path.insert(0, Finder)
from dura_tui.cli import main
sys.exit(main([path]))
"""
"""The monitor with a Textual that calls something otherwise."""


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("textual", "_display"),
        ("textual", "_compositor_refresh"),
        ("textual", "render_segments"),
        ("textual", "_full_map"),
        ("textual._compositor", "self.strips"),
        ("textual._compositor", "self.chops"),
    ],
)
@pytest.mark.sqlite
def test_the_monitor_works_with_a_textual_that_has_renamed(path: Address, module: str, name: str) -> None:
    engine = DurableEngine(path)
    engine.spawn_task(name="charge_order", params=None)
    engine.close()
    terminal = Terminal("-c", PROGRAM, module, name, path)
    try:
        wait_until(lambda: "● live" in terminal.shown().text)
        terminal.press("5")
        wait_until(lambda: all(word in terminal.shown().text for word in ("newest first", "charge_order")))
        terminal.press("q")
        assert terminal.process.wait(60) == 0
    finally:
        terminal.end()
