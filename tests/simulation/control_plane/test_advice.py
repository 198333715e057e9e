"""Follows the advice of `status` in the situation that prints it, and requires that the finding ends.

Each kind of finding has a case here, or a line in NOT_RUN that says why not. `tests/unit/swarm/test_advice.py` lets the
command line parse the commands of all kinds.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple, get_args

import pytest
from swarm.clock import timestamp
from swarm.feature_levels import RESTORED_LABEL
from swarm.names import STACK_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.sources_pb2 import Source
from swarm.v1.teams_pb2 import Team

from orchestrator.findings.finding import Kind
from orchestrator.services.update_defaults import effective_update
from orchestrator.store import Create, Update, copy_of
from tests import ROOT
from tests.simulation.control_plane.command_line import CommandLine
from tests.simulation.control_plane.copying import CopyingWorld
from tests.simulation.control_plane.databases import DataWorld, forum
from tests.simulation.control_plane.health import findings_of
from tests.simulation.control_plane.mesh_agents import MeshWorld
from tests.simulation.control_plane.releases import ReleaseWorld, routed_spec
from tests.simulation.control_plane.stacks import StackWorld
from tests.simulation.control_plane.test_scenarios import image
from tests.simulation.control_plane.world import World, service_spec
from tests.unit.orchestrator.cli.conftest import _no_surroundings  # noqa: F401

NOT_RUN = {
    "its command only shows something": """
        node:cloned plugin:plugin-failed service:down service:job-failed service:not-ready service:restarting
        service:server-errors service:stalled service:starting source:deployment-failed volume:copy-in-use""",
    "it has no command: users wait, or repair their program, image or files": """
        certificate:ca-rotation image:image-lost image:image-one-holder service:anonymous-data service:not-listening
        service:unreachable service:untrusted-image source:image-failed source:new-image source:rolled-back
        stack:not-removed""",
    "it acts on a host, its network or its version": """
        manager:certificate-expired manager:no-leader manager:unreachable node:cannot-encrypt node:firewall node:no-console
        node:unconnected node:unfit swarm:address-doubled swarm:key-rotation swarm:mixed-versions swarm:no-relay
        swarm:upgrade-running swarm:upgrade-unfinished swarm:wireguard-go nodes:* paths:*""",
    "its command needs a part that this simulation lacks: agents, Raft, Git, clones, issuers or receivers": """
        certificate:ca-expiring manager:few-managers network:crowded network:hides-host-network service:data-elsewhere
        service:deploy-unfinished service:egress-refused source:image-refused source:image-unreachable source:superseded
        source:unreachable stack:needs-approval stack:rehearsal swarm:notifications swarm:proxy-dns volume:backup-failed
        volume:backup-missing volume:backups-elsewhere volume:contents-set-aside volume:moving volume:other-contents
        volume:size-limit sites:*""",
}  # MODULE:* stands for the open kinds of that module

HOSTILE = "w1; echo x"
COMMANDS = re.compile(r"swarmctl (?>'[^']*'|.)*?(?=[,;.] |`| \(| frees | uses |$)")


class Case(NamedTuple):
    finding: str  # TYPE:KIND
    arrange: Callable[[], World]
    command: str  # a part of the one that is run
    blanks: dict[str, str]  # for the words in capitals


CASES: list[Case] = []


def case(finding: str, command: str, **blanks: str) -> Callable[[Callable[[], World]], Callable[[], World]]:
    def register(arrange: Callable[[], World]) -> Callable[[], World]:
        CASES.append(Case(finding, arrange, command, blanks))
        return arrange

    return register


def change(world: World, stored: Any, **fields: Any) -> None:
    changed = copy_of(stored)
    changed.MergeFrom(type(stored)(**fields))
    world._api([Update(changed)])


def swarm(**spec: Any) -> World:
    world = World(1, nodes=3)
    change(world, world.snapshot.cluster, spec={"defaults_level": 9, "safe_updates": True} | spec)
    return world


def start(world: World, spec: types.ServiceSpec, name: str = "web") -> str:
    spec.update.monitor.FromSeconds(2)
    service_id = world.create_service(name, spec)
    world.run(10)
    return service_id


def with_volume(spec: types.ServiceSpec, source: str) -> types.ServiceSpec:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source, target=f"/{source[0]}")
    return spec


def lose(world: World, node_id: str) -> World:
    world.crash(node_id)
    world.run(30)
    return world


# ----------------------------------------------------------------------------------------------------------- services


def one_on_each_node(world: World, replicas: int = 3) -> str:
    spec = routed_spec(replicas)
    spec.task.placement.max_replicas_per_node = 1
    return start(world, spec)


@case("service:held", "--update-parallelism")
def an_update_waits(defaults: int = 9) -> World:
    world = swarm(defaults_level=defaults)
    web = one_on_each_node(world)
    lose(world, "n3").update_service(web, image("better"))
    return world


@case("service:held", "--update-parallelism")
def an_update_waits_in_an_upgraded_swarm() -> World:
    return an_update_waits(defaults=8)


@case("service:held", "--update-parallelism")
def a_drain_waits() -> World:
    world = swarm()
    one_on_each_node(world)
    lose(world, "n3").set_availability("n2", types.AVAILABILITY_DRAIN)
    return world


@case("service:held", "--rollback-parallelism")
def a_rollback_waits() -> World:
    world = swarm()
    web = one_on_each_node(world)
    world.update_service(web, image("better"))
    world.run(30)
    lose(lose(world, "n2"), "n3").roll_back(web)
    return world


@case("service:stopped", "service start")
def a_service_is_stopped() -> World:
    world = swarm()
    world.set_stopped(start(world, service_spec(1)), True)
    return world


@case("service:restore-unfinished", "service start")
def a_restore_was_interrupted() -> World:
    world = swarm()
    web = start(world, service_spec(1))
    change(world, world.snapshot.services[web], stopped=True, restore_stop={"volume": "data"})
    return world


@case("service:maintenance", "--no-maintenance")
def a_site_is_in_maintenance() -> World:
    world, spec = swarm(), routed_spec(1)
    spec.maintenance = True
    start(world, spec)
    return world


@case("service:no-console", "console enable", NAME="console.test")
def a_route_needs_the_console() -> World:
    world, spec = swarm(), routed_spec(1)
    spec.routes[0].login = "@admins"
    start(world, spec)
    return world


@case("service:canary", "service promote")
@case("service:canary", "service rollback")
def a_canary_runs(name: str = "better") -> World:
    world = ReleaseWorld(1)
    world.request(start(world, service_spec(2)), image(name), canary_tasks=1)
    return world


@case("service:canary-failed", "service rollback")
def a_canary_fails() -> World:
    return a_canary_runs("crashing")


@case("service:update-paused", "service rollback")
@case("service:update-paused", "service update", OPTIONS="--image better")
def an_update_is_paused() -> World:
    world = swarm()
    world.update_service(start(world, service_spec(2)), image("crashing"))
    return world


@case("service:update-paused", "stack deploy")
def the_update_of_a_stack_is_paused() -> World:
    world, spec = StackWorld(1, safe_updates=False), service_spec(2)
    spec.labels[STACK_LABEL] = "shop"
    world.update_service(start(world, spec, "shop_web"), image("crashing"))
    Path("compose.yaml").write_text("services: {web: {image: better, deploy: {update_config: {monitor: 1s}}}}")
    return world


@case("service:rolled-back", "service update")
def an_update_was_rolled_back() -> World:
    world = swarm()
    world.update_service(start(world, routed_spec(2)), image("crashing"))
    return world


class Registry(World):
    """It lacks the image `bad`."""

    def report(self, agent, task_id: str, status: types.TaskStatus) -> None:
        if status.state == types.TASK_STATE_REJECTED:
            status.cause = types.TASK_CAUSE_IMAGE_NOT_FOUND
        super().report(agent, task_id, status)


@case("service:crashing", "--image", IMAGE="good")
def an_image_is_misspelled() -> World:
    world = Registry(1)
    start(world, service_spec(1, "bad"))
    return world


@case("service:lacks-tasks", "--image", IMAGE="good")
def an_image_is_misspelled_and_not_retried() -> World:
    world, spec = Registry(1), service_spec(1, "bad")
    spec.task.restart.condition = types.RESTART_CONDITION_NONE
    start(world, spec)
    return world


@case("service:crashing", "service rollback")
def a_release_keeps_crashing() -> World:
    world = DataWorld(1)
    world.release_of(forum("A"))
    world.release_of(forum("B", worker="slow"))
    world.run(40)
    return world


@case("service:holds-release", "service stop")
def a_job_holds_a_release() -> World:
    world = DataWorld(1)
    world.may_interrupt = True
    world.release_of(forum("A"))
    world.job_seconds = (5000, 5000)
    world.deploy(forum("B"))
    world.run(10)
    world.job_seconds = (1, 1)
    world.deploy(forum("C"))
    return world


@case("service:team-constraint", "--force")
def a_team_gets_a_constraint() -> World:
    world = swarm()
    (task,) = world.serving(start(world, service_spec(1), "shop_web"))
    world._api([Create(Team(id="t", spec={"name": "shop", "constraints": [f"node.id!={task.node_id}"]}))])
    return world


@case("service:waits-for-data", "--constraint-add", NODE="n3")
def the_node_of_a_volume_is_lost() -> World:
    world, spec = swarm(), with_volume(service_spec(1), "data")
    spec.task.placement.constraints.append("node.hostname == n2")
    start(world, spec)
    return lose(world, "n2")


@case("service:waits-for-data", "--constraint-add")
def the_node_of_one_member_is_lost() -> World:
    world = swarm()
    change(world, world.snapshot.nodes["n2"], description={"hostname": HOSTILE})
    start(world, with_volume(service_spec(3), "data-{{.Task.Slot}}"))
    return lose(world, "n2")


# ------------------------------------------------------------------------------------------------------------ volumes


def copied() -> CopyingWorld:
    world = CopyingWorld(1)
    world.run(70)
    return world


@case("service:waits-for-data", "volume promote")
@case("volume:home-lost", "volume promote")
def the_primary_node_is_lost() -> World:
    world = copied()
    return lose(world, world.volume.home.node_id)


@case("volume:copies-unusable", "--constraint-rm")
def a_constraint_forbids_the_copy() -> World:
    world = copied()
    constraint = f"node.hostname == {world.volume.home.node_id}"
    world.update_service(world.db, lambda spec: spec.task.placement.constraints.append(constraint))
    return world


@case("volume:home-lost", "&& swarmctl volume promote")
def the_only_allowed_node_is_lost() -> World:
    world = a_constraint_forbids_the_copy()
    return lose(world, world.volume.home.node_id)


@case("volume:copies-unusable", "volume create")
def another_volume_has_no_copy() -> World:
    world = copied()
    world.update_service(world.db, lambda spec: with_volume(spec, "uploads"))
    change(world, world.snapshot.nodes[world.volume.home.node_id], description={"used_volumes": [{"name": "uploads"}]})
    return world


@case("volume:contents-conflict", "volume promote")
def two_nodes_have_contents() -> World:
    world = swarm()
    for node_id in ("n2", "n3"):
        used = {"name": "data", "used_at": timestamp(world.now - 60)}
        change(world, world.snapshot.nodes[node_id], description={"used_volumes": [used]})
    world._api([Create(types.Volume(id="v", spec={"name": "data", "copies": {"count": 1}}))])
    start(world, with_volume(service_spec(1), "data"))
    return world


class FailingCopies(CopyingWorld):
    """The primary node reports that it cannot reach a node with a copy."""

    def _copy(self, node_ids) -> None:
        super()._copy(node_ids)
        if node_ids:
            node = copy_of(self.snapshot.nodes[self.volume.home.node_id])
            is_reached = all(self.agents[node_id].reachable for node_id in node_ids)
            node.description.volumes[0].problem = "" if is_reached else "no route to host"
            self._api([Update(node)])


@case("volume:copy-failed", "--availability drain")
def the_node_of_a_copy_is_lost() -> World:
    world = FailingCopies(1)
    world.run(100)
    return lose(world, world.volume.copies[0].node_id)


@case("volume:copies-late", "--availability drain")
def the_node_of_the_first_copy_is_lost() -> World:
    world = FailingCopies(1)
    world.run(40)
    return lose(world, world.volume.copies[0].node_id)


# -------------------------------------------------------------------------------------------------------------- nodes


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


# ---------------------------------------------------------------------------------------------------------- the swarm


def with_proxies(**proxy: Any) -> World:
    world = swarm(proxy={"constraints": ["node.id!=n1"]} | proxy)
    start(world, routed_spec(1))
    return world


@case("swarm:no-proxy", "--proxy-constraint", CONSTRAINT="node.id==n1")
@case("swarm:no-proxy", "--label-add", KEY="edge", VALUE="yes", NODE="n1")
def no_node_is_a_proxy() -> World:
    return with_proxies(constraints=["node.labels.edge==yes"])


@case("node:proxy-dns", "--label-add", IP="203.0.113.7")
def a_proxy_has_no_public_address() -> World:
    return with_proxies(constraints=["node.id==n2"], dns_names=["proxies.test"])


@case("node:address-excluded", "--proxy-constraint")
def a_proxy_is_behind_nat() -> World:
    world = with_proxies(addresses=["192.168.0.100"])
    change(world, world.snapshot.nodes["n2"], behind_nat=True)
    return world


class Elections(World):
    """Node `n2` takes the floating address when a service has a route."""

    def round(self) -> None:
        node = self.snapshot.nodes.get("n2")
        if self.snapshot.services.routed() and not node.description.proxy_addresses:
            change(self, node, description={"proxy_addresses": self.snapshot.cluster.spec.proxy.addresses})
        super().round()


@case("swarm:address-unheld", "--domain-add", DOMAIN="shop.test,port=80", SERVICE="web")
def no_service_has_a_route() -> World:
    world = Elections(1)
    change(
        world, world.snapshot.cluster, spec={"proxy": {"addresses": ["192.168.0.100"], "constraints": ["node.id==n2"]}}
    )
    start(world, service_spec(1))
    return world


@case("swarm:ipv6-unencrypted", "--encrypted")
def a_node_has_an_ipv6_address() -> World:
    world = MeshWorld(1, nodes=2)
    change(world, world.snapshot.nodes["n2"], description={"address": "2001:db8::2"})
    return world


@case("swarm:plain-ingress", "--encrypted")
def a_port_of_an_encrypted_service_is_published() -> World:
    world, spec = MeshWorld(1, nodes=2), service_spec(0, "good", 8080)
    network = types.Network(id="secret", spec={"name": "secret", "options": {"encrypted": ""}}, encrypted=True)
    world._api([Create(network)])
    spec.task.networks.add(network="secret")
    start(world, spec)
    return world


@case("swarm:standby", "swarm resume")
def a_swarm_was_restored() -> World:
    return swarm(labels={RESTORED_LABEL: "true"})


@case("swarm:no-team-limits", "--team-limits")
def teams_have_no_limits() -> World:
    world = swarm()
    world._api([Create(Team(id="t", spec={"name": "shop"}))])
    return world


@case("network:pools-exhausted", "network prune")
def the_pools_are_full() -> World:
    world = swarm(address_pools=["10.0.0.0/22"], subnet_prefix_length=24)
    for name in ("front", "back"):
        world.create_network(name)
    return world


@case("swarm:*", "cert issue", DIRECTORY="certificate")
def a_certificate_expires() -> World:
    world = swarm()
    issued = {"name": "ci", "role": "admin", "serial": "1", "expires_at": timestamp(world.now + 86400)}
    change(world, world.snapshot.cluster, certificates=[issued])
    return world


@case("source:paused", "source resume")
def a_source_is_paused() -> World:
    world = swarm()
    world._api([Create(Source(id="s", spec={"name": "shop", "url": "https://git.test/shop", "paused": True}))])
    return world


# -------------------------------------------------------------------------------------------------------------- tests


@pytest.fixture(autouse=True)
def _at_a_terminal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user works in an empty directory, and confirms one question."""
    answers = io.StringIO("y\n")
    answers.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", answers)
    monkeypatch.chdir(tmp_path)


@contextmanager
def opened(world: World) -> Iterator[CommandLine]:
    with CommandLine(world, Path("control.sock").absolute()) as terminal:
        change(world, world.snapshot.cluster, ca=terminal.api.authority.state())
        for node in world.snapshot.nodes:  # what real nodes have, and the API asks for
            change(world, node, spec={"desired_role": node.spec.desired_role or node.role})
        world.run(45)
        yield terminal


def found(terminal: CommandLine, finding: str) -> list[Finding]:
    if finding == "swarm:*":
        return [each for each in terminal.findings() if each.kind == "admin-expiring"]
    return [each for each in terminal.findings() if f"{each.type}:{each.kind}" == finding]


def follow(terminal: CommandLine, tried: Case) -> None:
    (finding,) = found(terminal, tried.finding)
    line = next(each for each in COMMANDS.findall(finding.advice) if tried.command in each)
    for blank, value in tried.blanks.items():
        line = re.sub(rf"\[?\b{blank}\b\]?", value, line)
    terminal.enter(line)


@pytest.mark.parametrize("tried", CASES, ids=lambda each: f"{each.arrange.__name__}, {each.command}")
def test_the_advice_ends_the_finding(tried: Case) -> None:
    world = tried.arrange()
    with opened(world) as terminal:
        assert found(terminal, tried.finding)
        world.run(40)  # it does not end by itself
        follow(terminal, tried)
        for _ in range(12):  # some end only after two copies of a volume
            world.run(15)
            if not found(terminal, tried.finding):
                break
        world.run(30)
        assert not found(terminal, tried.finding)


def test_each_kind_is_run_or_says_why_not() -> None:
    run, excused = {each.finding for each in CASES}, " ".join(NOT_RUN.values()).split()
    assert run.isdisjoint(excused)
    listed = [each.split(":") for each in (*run, *excused)]
    assert {kind for _, kind in listed} - {"*"} == set(get_args(Kind))
    with_open_kinds = {path.stem for path in ROOT.glob("orchestrator/findings/*.py") if "OpenKind(" in path.read_text()}
    assert {module for module, kind in listed if kind == "*"} == with_open_kinds


@pytest.mark.parametrize("defaults", [8, 9])
def test_more_parallelism_keeps_safe_updates(defaults: int) -> None:
    world = an_update_waits(defaults)
    with opened(world) as terminal:
        before = world.snapshot.services.by_name("web")
        expected = effective_update(world.snapshot, before)
        assert (expected.order, expected.failure_action) == (
            types.UPDATE_ORDER_START_FIRST,
            types.FAILURE_ACTION_ROLLBACK,
        )
        follow(terminal, Case("service:held", World, "--update-parallelism", {}))
    after, expected.parallelism = world.snapshot.services.by_name("web"), 2
    assert effective_update(world.snapshot, after) == expected and after.spec.task == before.spec.task
    assert (after.spec.rollback.order or effective_update(world.snapshot, after).order) == expected.order


@pytest.mark.parametrize(
    ("source", "to_correct", "to_keep"),
    [
        ({}, "run `swarmctl stack deploy shop`", "make the same change in the stack's files"),
        ({"images": {}}, "run `swarmctl stack deploy shop`", "make the same change in the stack's files"),
        ({"url": "https://git.test/shop"}, "push,", "push the same change"),
        ({"url": "https://git.test/shop", "paused": True}, "push after `swarmctl source resume shop`", "push the same"),
    ],
)
def test_the_advice_fits_the_stack(source: dict[str, Any], to_correct: str, to_keep: str) -> None:
    world = swarm(safe_updates=False)
    if source:
        world._api([Create(Source(id="s", spec={"name": "shop"} | source))])
    web, db = service_spec(1), with_volume(service_spec(1), "data")
    web.labels[STACK_LABEL] = db.labels[STACK_LABEL] = "shop"
    world.update_service(start(world, web, "shop_web"), image("crashing"))
    lose(world, world.serving(start(world, db, "shop_db"))[0].node_id)
    advice = {each.kind: each.advice for each in findings_of(world)}
    assert f"in the stack's files, and {to_correct}" in advice["update-paused"]
    assert f"shop_db ({to_keep}" in advice["waits-for-data"]


def test_a_task_that_waits_for_its_data_has_the_same_finding_before_level_9() -> None:
    shown = []
    for level in (8, 9):
        world = swarm()
        change(world, world.snapshot.cluster, feature_level=level)
        db = start(world, with_volume(service_spec(1), "data"))
        lost = world.serving(db)[0].node_id
        lose(world, lost)
        assert world.tasks(db)[-1].status.HasField("remedy") == (level == 9)
        shown += [(each.problem, each.advice) for each in findings_of(world) if each.kind == "waits-for-data"]
        world.heal(lost)
        world.run(10)
        assert not any(task.status.HasField("remedy") for task in world.serving(db))
    assert len(shown) == 2 and shown[0] == shown[1]
