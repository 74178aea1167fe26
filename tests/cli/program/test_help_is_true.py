"""The commands exit with the codes that their help promises."""

import pytest

from cli.program.shop import Command, Shop


def help_of(dura: Command, *command: str) -> str:
    return " ".join(dura(*command, "--help").out.split())


def test_a_list_with_an_empty_filter_has_all_tasks_and_exits_with_0(dura: Command, shop: Shop) -> None:
    assert "`dura tasks` then lists all tasks and exits with 0" in help_of(dura)
    listed = dura("tasks", shop.path, "--filter", "", "--json")
    everything = dura("tasks", shop.path, "--json").json["tasks"]
    assert listed.code == 0
    assert everything
    assert [task["task_id"] for task in listed.json["tasks"]] == [task["task_id"] for task in everything]


@pytest.mark.parametrize(
    "line", ["cancel", "requeue", "wake", "acknowledge", "cleanup", "answer yes", "reschedule --priority 1"]
)
def test_an_action_with_an_empty_filter_exits_with_2(dura: Command, shop: Shop, line: str) -> None:
    assert "changes tasks refuses to select them with an empty --filter, and exits with 2" in help_of(dura)
    command, *arguments = line.split()
    refused = dura(command, shop.path, *arguments, "--filter", "")
    assert refused.code == 2
    assert "--filter" in refused.err
