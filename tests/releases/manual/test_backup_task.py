"""The guide's backup task makes sound copies while the README's shop works."""

import runpy
from contextlib import closing

from dura import DurableEngine, Every
from releases.manual.manuals import manuals
from support.processes.waiting import wait_until

PAGE = "docs/howto/backups.md"
manual = manuals("README.md", PAGE)


def test_the_shop_ships_its_orders_while_it_is_backed_up_every_second(manual, tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    task = manual.saved_as(PAGE, "backups.py").replace('app = Dura("shop.db")', "")
    (tmp_path / "shop.py").write_text(manual.saved_as("README.md", "shop.py") + task)
    shop = runpy.run_path("shop.py")
    app = shop["app"]
    app.schedule("often", Every("1s"), shop["back_up"])
    orders = [shop["order"].spawn(f"o{number}") for number in range(10)]
    with closing(app.engine), app.workers():
        for order in orders:
            wait_until(lambda order=order: order.status() == "sleeping")
            app.answer(order, True)
        assert [order.result(timeout=60) for order in orders] == [None] * 10
        wait_until(lambda: len(list(tmp_path.glob("copies/*.db"))) >= 2)
    assert "SQLite's locks" not in caplog.text
    for file in tmp_path.glob("**/*.db"):
        with closing(DurableEngine(file)) as copy:
            assert copy.check() == ()
            assert sum(copy.task_counts_by_state().values()) > 10
