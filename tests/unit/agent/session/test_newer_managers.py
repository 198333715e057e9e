"""What an agent makes of managers that are newer than itself."""

from __future__ import annotations

from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror
from orchestrator.core.dispatcher.assignments import wire
from tests.unit.agent.fakes import assignments, make_task


def test_the_removal_of_an_unknown_kind_is_passed_over() -> None:
    """Half-way through an upgrade a manager removed what this version does not know: the node was down until swarmd was
    restarted, and its state said `the node daemon failed unexpectedly: KeyError(99)`."""
    mirror = Mirror()
    mirror.receive(assignments(1, make_task("t1"), complete=True))
    unknown = dispatcher.AssignedKey.FromString(b"\x08\x63\x12\x01x")  # kind 99, key "x"
    known = dispatcher.AssignedKey(kind=dispatcher.ASSIGNED_KIND_TASK, key="t1")
    mirror.receive(assignments(2, unknown, known))
    assert mirror.tasks == {}


def test_an_older_agent_does_not_open_a_port_that_is_meant_for_one_address() -> None:
    everywhere = types.PortConfig(published_port=80, target_port=80)
    local = types.PortConfig(published_port=81, target_port=80, host_ip="127.0.0.1")
    task = make_task("t1")
    task.host_ports.extend([everywhere, local])
    service = dispatcher.ServiceEndpoint(network_id="net", service_id="s", ports=[everywhere, local])
    fragments = [
        wire.changed(dispatcher.AssignedObject(task=task)),
        wire.changed(dispatcher.AssignedObject(service=service)),
    ]
    (data,) = wire.messages(fragments, epoch=1, index=1, complete=True)
    sent = dispatcher.ManagerMessage.FromString(data).assignments
    mirror = Mirror()
    mirror.receive(sent)
    assert mirror.tasks["t1"] == task and mirror.services["net/s"] == service
    for assignments_ in (sent, mirror.complete_set()):  # the second is on the agent's disk
        for change in assignments_.changes:  # an older agent reads only these two lists
            assert list(change.task.host_ports or change.service.ports) == [everywhere]
