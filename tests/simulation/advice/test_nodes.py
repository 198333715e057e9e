"""The advice about nodes and managers."""

from typing import Any

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import Member
from tests.support.simulations.advice.cases import (
    HOSTILE,
    Case,
    advised,
    case,
    cases_of,
    change,
    check,
    follows,
    lose,
    opened,
    swarm,
)
from tests.support.simulations.control_plane.world import World


def with_hostile_name(name: str = HOSTILE, **fields: Any) -> World:
    world = swarm()
    change(world, world.snapshot.nodes["n2"], description={"hostname": name}, **fields)
    return world


@case("node:down", "node rm")
def a_node_is_down() -> World:
    return lose(with_hostile_name(), "n2")


@case("node:down", "node rm")
def a_node_with_the_name_of_a_flag_is_down() -> World:
    return lose(with_hostile_name("--help"), "n2")


@case("node:left", "node rm")
def a_node_has_left() -> World:
    return with_hostile_name(status={"state": types.NODE_STATE_DOWN, "cause": types.NODE_CAUSE_LEFT})


@case("node:drained", "--availability active")
def a_node_is_drained() -> World:
    return with_hostile_name(spec={"availability": types.AVAILABILITY_DRAIN})


@case("node:paused", "--availability active")
def a_node_is_paused() -> World:
    return with_hostile_name(spec={"availability": types.AVAILABILITY_PAUSE})


@case("node:shared-name", "node update --name", NAME="other")
def two_nodes_have_one_name() -> World:
    world = with_hostile_name()
    change(world, world.snapshot.nodes["n3"], description={"hostname": HOSTILE})
    return world


@case("node:unstable", "--availability drain")
def a_node_flaps() -> World:
    world = with_hostile_name()
    for _ in range(3):
        lose(world, "n2").heal("n2")
    return world


@case("manager:without-vote", "node demote")
def a_new_manager_does_not_join() -> World:
    world = with_hostile_name(spec={"desired_role": types.NODE_ROLE_MANAGER})
    change(world, world.snapshot.nodes["n1"], role=types.NODE_ROLE_MANAGER)
    return world


@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)


@follows("manager:few-managers")
@pytest.mark.parametrize("managers", [1, 2, 4])
def test_enough_workers_are_promoted(finding: str, managers: int) -> None:
    def join() -> None:
        """As the agent of a promoted node does: it starts a manager, which joins the log."""
        for node in world.snapshot.nodes:
            if node.spec.desired_role == types.NODE_ROLE_MANAGER and node.role != types.NODE_ROLE_MANAGER:
                change(world, node, role=types.NODE_ROLE_MANAGER)
                terminal.log.members[node.id] = Member(node.id, f"{node.description.address}:2378")
        world.after(2, join)

    world = World(1, nodes=5)
    with opened(world) as terminal:
        for number in range(1, managers + 1):
            change(world, world.snapshot.nodes[f"n{number}"], spec={"desired_role": types.NODE_ROLE_MANAGER})
        join()
        with advised(terminal, finding) as advice:
            advice.enter("node promote", NODE="n5", NODE1="n4", NODE2="n5")
