import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Maintenance

from orchestrator.servers.maintenance.replacement import check_fits, find_joined, find_old, is_down, next_step

MANAGER, WORKER = types.NODE_ROLE_MANAGER, types.NODE_ROLE_WORKER
READY, DOWN = types.NODE_STATE_READY, types.NODE_STATE_DOWN


def node(name: str, role: int = WORKER, state: int = READY, **labels: str) -> types.Node:
    spec = {"desired_role": role, "labels": labels}
    return types.Node(
        id=f"{name}-{state}", role=role, spec=spec, description={"hostname": name}, status={"state": state}
    )


class Swarm:
    """Its managers carry out a change only when it has been asked for twice."""

    def __init__(self, role: int, state: int, name: str = "new") -> None:
        self.old = node("old", role, state, disk="ssd", zone="a", **{"proxy.address": "192.0.2.1"})
        self.new = node(name, zone="b")
        self.new.spec.availability = types.AVAILABILITY_PAUSE
        self.nodes, self.state = [self.old, self.new], Maintenance(remains=["volume v is still on old"])
        self.done: list[str] = []

    def run(self, steps: int) -> None:
        """A command that is interrupted after so many steps."""
        new = find_joined(self.nodes, self.new.description.hostname if self.done else self.new.id, "old")
        old = find_old(self.nodes, "old", new)
        for _ in range(steps):
            if old not in self.nodes:
                return
            step = next_step(old, new, self.state, is_given_up=is_down(old))
            self._catch_up()
            self.done.append(step.text.split()[0].rstrip(":"))
            if step.change is None:
                self.nodes.remove(step.node)
            else:
                step.node.spec.MergeFrom(step.change)

    def _catch_up(self) -> None:
        for each in self.nodes:
            each.role = each.spec.desired_role
        self.state.voters[:] = [each.id for each in self.nodes if each.role == MANAGER]
        if self.old.spec.availability == types.AVAILABILITY_DRAIN:
            self.state.ClearField("remains")


@pytest.mark.parametrize("interrupted_after", range(9))
@pytest.mark.parametrize(
    ("role", "state", "name", "steps"),
    [
        (MANAGER, READY, "new", "Promoting Promoting Draining Draining Demoting Demoting"),
        (MANAGER, DOWN, "new", "Demoting Demoting Promoting Promoting"),
        (MANAGER, DOWN, "old", "Demoting Demoting Promoting Promoting"),
        (WORKER, READY, "new", "Draining Draining"),
        (WORKER, DOWN, "new", ""),
    ],
)
def test_a_repeated_command_continues(role: int, state: int, name: str, steps: str, interrupted_after: int) -> None:
    swarm = Swarm(role, state, name)
    swarm.run(interrupted_after)
    swarm.run(20)
    assert swarm.done == ["Giving", *steps.split(), "Removing"] and swarm.nodes == [swarm.new]
    assert (swarm.new.role, swarm.new.spec.availability) == (role, types.AVAILABILITY_ACTIVE)
    labels = {key: value for key, value in swarm.new.spec.labels.items() if not key.startswith("swarm.")}
    assert labels == {"disk": "ssd", "zone": "b"}


@pytest.mark.parametrize("after", range(8))
@pytest.mark.parametrize("dying", ["old", "new"])
def test_nothing_is_given_up_if_a_host_dies_meanwhile(dying: str, after: int) -> None:
    swarm = Swarm(MANAGER, READY)
    swarm.run(after)
    getattr(swarm, dying).status.state = DOWN
    step = next_step(swarm.old, swarm.new, swarm.state, is_given_up=False)
    assert step.node is None and step.text.startswith(f"Waiting: {dying} ")


def test_names() -> None:
    alive, *_ = nodes = [node("a"), node("b", state=DOWN), node("c"), node("c", state=DOWN)]
    assert find_joined(nodes, "root@a", "b") is find_joined(nodes, "b", "b") is None
    with pytest.raises(FailedPrecondition, match="is down"):
        find_joined(nodes, "b", "a")
    for name, error in (("a", InvalidArgument), ("c", InvalidArgument), ("typo", NotFound), ("", NotFound)):
        with pytest.raises(error):
            find_old(nodes, name, alive)


@pytest.mark.parametrize("host", ["m1", "root@new", "192.0.2.9", f"m1-{DOWN}"])
def test_a_worker_does_not_become_the_new_host_by_taking_its_name(host: str) -> None:
    nodes = [node("m1", MANAGER, DOWN), node(host)]
    if host == "m1":
        with pytest.raises(InvalidArgument, match=rf"give the id of node m1-{DOWN} at .*\(down\).*node m1-{READY} at "):
            find_joined(nodes, host, "m1")
    else:
        assert find_joined(nodes, host, "m1") is None


def test_only_constraints_that_leave_no_node_are_refused() -> None:
    old, new = nodes = [node("old", MANAGER, disk="ssd"), node("new")]

    def check(*constraints: str) -> None:
        spec = {"name": "db", "task": {"placement": {"constraints": constraints}}}
        check_fits(old, new, nodes, [types.Service(spec=spec)])

    check("node.labels.disk==ssd", "node.role==manager")
    check("node.hostname==neither")
    with pytest.raises(FailedPrecondition, match=r"--detach --constraint-rm 'node\.hostname == old' db$"):
        check("node.labels.disk==ssd", "node.hostname == old")
    new.behind_nat = True
    with pytest.raises(FailedPrecondition, match="behind NAT"):
        check()
