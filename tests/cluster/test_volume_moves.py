"""A volume without a declaration follows its service to another host."""

import pytest

from tests.support.lab import TestLab
from tests.support.waiting import eventually

WRITE = "while :; do date +%s >> /data/rows; sync; sleep 0.2; done"


def database(lab: TestLab) -> str:
    """Creates a service that writes all the time. Returns its node."""
    mount = "type=volume,source=data,target=/data"
    lab.swarmctl("service", "create", "--name", "db", "--mount", mount, "web", "sh", "-c", WRITE)
    eventually(lambda: len(rows(lab)) > 3)
    return lab.running("db")[0].node


def rows(lab: TestLab) -> list[str]:
    (task,) = lab.running("db")
    return lab.inside(task.id, "cat", "/data/rows").split()


def other_than(*hosts: str) -> str:
    return next(name for name in ("w1", "w2", "m3") if name not in hosts)


@pytest.mark.essential
def test_a_service_moves_with_all_that_it_has_written(lab: TestLab) -> None:
    source = database(lab)
    target = other_than(source)
    before = rows(lab)
    said = lab.swarmctl("service", "move", "db", target, timeout=150)
    assert f"volume data → {target}" in said and "The service was down for" in said
    (task,) = lab.wait_running("db", 1)
    assert task.node == target and rows(lab)[: len(before)] == before
    eventually(lambda: len(rows(lab)) > len(before) + 3)


def test_a_service_that_is_created_again_finds_its_volume(lab: TestLab) -> None:
    mount = ("--mount", "type=volume,source=data,target=/data")
    primary = database(lab)
    before = rows(lab)
    lab.remove_services()
    lab.swarmctl("node", "update", "--availability", "pause", primary)
    lab.swarmctl("service", "create", "--detach", "--name", "db", *mount, "web")
    eventually(lambda: f"its volume data is on {primary}" in lab.tasks("db")[0].message)
    lab.swarmctl("node", "update", "--availability", "active", primary)
    lab.wait_running("db", 1)
    assert rows(lab)[: len(before)] == before


def test_a_slot_moves_with_its_own_volume_and_the_others_keep_running(lab: TestLab) -> None:
    mount, program = "type=volume,source=data-{{.Task.Slot}},target=/data", "hostname >> /data/ran; exec sleep 1000"
    options = ("--name", "db", "--replicas", "2", "--init", "--update-monitor", "0s", "--mount", mount)
    lab.swarmctl("service", "create", *options, "web", "sh", "-c", program)

    def tasks():
        return sorted(lab.wait_running("db", 2), key=lambda task: task.name)

    def starts(task):
        return len(lab.inside(task.id, "cat", "/data/ran").split())

    first, _ = tasks()
    assert "data-1" not in lab.swarmctl("service", "move", "db.2", first.node, timeout=150)
    assert [task.node for task in tasks()] == [first.node] * 2
    lab.swarmctl("service", "move", "db.2", other_than(first.node), timeout=150)
    same, second = tasks()
    assert (same.id, second.node) == (first.id, other_than(first.node))
    lab.swarmctl("node", "drain", first.node, timeout=150)
    moved, same = tasks()
    assert moved.node != first.node and same.id == second.id
    eventually(lambda: [starts(moved), starts(same)] == [2, 3])
