"""What the reader of the tutorial of 2.13.0 does between its code blocks, and what the store then holds."""

import signal

from docs.support.pages import session
from docs.support.reader import Reader
from dura import DurableEngine
from support.processes.waiting import wait_until


def follow(reader: Reader) -> None:
    """Follow the tutorial from its second section to the end."""
    path = reader.folder / "shop.db"
    reader.save("shop.py")
    reader.save("buy.py")
    reader.run(reader.next("console"))
    reader.run(reader.next("console"))

    killed, kill = reader.next("console"), reader.next("console")
    reader.start_worker()
    [(_, printed)] = session(killed)
    reader.wait_for(printed)
    assert kill == "$ kill -KILL %1\n"
    assert reader.stop_worker(signal.SIGKILL) == -signal.SIGKILL
    reader.pack_quickly()
    [(_, printed)] = session(reader.next("console"))
    reader.start_worker()
    reader.wait_for(printed)
    engine = DurableEngine(path, create=False)
    wait_until(lambda: engine.task_counts_by_state() == {"completed": 1})
    reader.run(reader.next("console"))

    assert reader.stop_worker() == 0
    reader.replace("order", "shop.py")
    reader.start_worker()
    reader.run(reader.next("console"))
    begun = "begin ord_2\ncharging ord_2\nbegin ord_3\ncharging ord_3\n"
    reader.wait_for(begun)
    wait_until(lambda: engine.task_counts_by_state().get("sleeping") == 2)
    reader.run(reader.next("console"))
    reader.wait_for(begun + reader.next("text"))

    assert reader.stop_worker() == 0
    reader.replace("order", "shop.py")
    reader.start_worker()
    reader.run(reader.next("console"))
    reader.wait_for(reader.next("text"))
    wait_until(lambda: engine.task_counts_by_state() == {"completed": 2, "failed": 1})
    assert reader.stop_worker() == 0
    engine.close()

    reader.save("prices.py")
    reader.run(reader.next("console"))
    reader.save("test_shop.py")
    reader.run(reader.next("console"))

    reader.start_worker()
    reader.run(reader.next("console"))
    wait_until(lambda: engine.task_counts_by_state().get("sleeping") == 1)
    assert reader.stop_worker() == 0
    engine.close()
    reader.edit('"charge"', '"pay"')
    reader.run(reader.next("console"))
    reader.edit('"pay"', 'Step("pay", was="charge")')
    reader.run(reader.next("console"))
