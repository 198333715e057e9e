"""An agent that connects again gets only the sections that differ from its own."""

from pathlib import Path

from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror, Self
from agent.session.mirror_file import MirrorFile
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from tests.support.managers.dispatcher_worlds import BACK, FRONT, World, node, service, task

ME = Self("n1", 1, "192.0.2.1")


def connect(mirror: Mirror, mirrors: AssignmentTracker) -> dispatcher.Assignments:
    held = dict(mirror.holdings().sections)
    message = dispatcher.Assignments.FromString(b"".join(mirrors.all_assignments_of("n1", held)))
    message.complete = True
    mirror.receive(message)
    return message


async def test_an_agent_gets_only_what_differs_from_its_disk(tmp_path: Path) -> None:
    world = World()
    await world.initialize(800)
    web = service("web", BACK)
    web.published_ports.add(published_port=80, target_port=80, host_ip="127.0.0.1")
    tasks = [task(f"t{number}", f"n{number}", BACK, address=number + 4) for number in range(1, 40)]
    mirrors = AssignmentTracker(
        await world.commit(Create(web), Create(task("f", "n1", FRONT, address=99)), *map(Create, tasks))
    )
    first = Mirror()
    packed, whole = connect(first, mirrors), first.complete_set()
    assert len(first.network_view(ME).peers) == 799
    assert packed.ByteSize() < whole.ByteSize() / 2

    file = MirrorFile(tmp_path / "assignments")
    file.write(file.entry([packed], first))
    loaded = file.load()
    assert loaded is not None
    revision = loaded.revision
    again = connect(loaded, mirrors)
    assert not again.packed and {change.WhichOneof("object") for change in again.changes} == {"task", "network"}
    assert loaded.revision == revision

    snapshot = await world.commit(Create(node(801)), Remove(kinds.TASK, "t2"), Remove(kinds.TASK, "f"))
    mirrors.apply(snapshot, [(kinds.NODE, "n801"), (kinds.TASK, "t2"), (kinds.TASK, "f")])
    assert connect(loaded, mirrors).ByteSize() < whole.ByteSize() / 10
    connect(plain := Mirror(), mirrors)
    assert (loaded.peers, loaded.endpoints, loaded.services) == (plain.peers, plain.endpoints, plain.services)


async def test_no_node_is_notified_that_a_node_without_endpoints_is_down() -> None:
    world = World()
    await world.initialize()
    mirrors = AssignmentTracker(await world.commit(Create(task("t1", "n1"))))
    down = copy_of(mirrors.snapshot.nodes["n1"])
    down.status.state = types.NODE_STATE_DOWN
    diff = mirrors.apply(await world.commit(Update(down)), [(kinds.NODE, "n1")])
    assert diff is not None and diff.affected_nodes() == set()
