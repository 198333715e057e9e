"""The forecast against the outcome. What serves follows from the hosts' containers, which start slowly and need images."""

import asyncio
import random
from unittest.mock import Mock

import pytest
from swarm.basics.clock import seconds_of
from swarm.basics.names import MONITORING_STACK, PROMETHEUS_SERVICE, SINGLETON_LABEL, STACK_LABEL
from swarm.identity.peers import Peer, Role
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Forecast, ForecastRequest

from orchestrator.api.forecasts import Forecasts, scenarios
from orchestrator.cli.formatting.forecasts import forecast_lines
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Create, Decision, Update, copy_of
from orchestrator.core.volumes.primary_nodes import volume_report_of
from orchestrator.features.forecast.report import summarize_forecasts
from tests.support.simulations.control_plane.copying import CopyingWorld
from tests.support.simulations.control_plane.forecasts import managers, predicted
from tests.support.simulations.control_plane.leasing import LeasingWorld
from tests.support.simulations.control_plane.world import DOWN_AFTER, World, service_spec
from tests.support.simulations.volumes.world import VolumeWorld

GIB = 1 << 30


def serving(world: World, name: str) -> int:
    running = {task_id for agent in world.agents.values() if agent.reachable for task_id in agent.running}
    return sum(task.id in running for task in world.tasks(world.snapshot.services.by_name(name).id))


class Swarm(CopyingWorld):
    """Has random services beside `db`. Without most of its managers, nothing is decided and no lease is renewed."""

    def __init__(self, seed: int) -> None:
        rng = random.Random(seed)
        self.voters = [f"n{number + 1}" for number in range(rng.choice((1, 2, 3, 3, 3)))]
        self.images: dict[str, set[str]] = {}  # the hosts that have each
        super().__init__(seed, nodes=rng.randint(3, 5), copies=rng.randint(1, 2), failover=rng.choice((None, 0, 45)))
        self.rules = self.deliveries = Mock()  # other simulations check each entry, which would double the time
        for number in range(4):
            self.create_service(f"s{number}", self._any_spec(number))
        self.run(70)

    def _any_spec(self, number: int) -> types.ServiceSpec:
        rng, spec = self.rng, service_spec(self.rng.choice((1, 1, 2, 3)))
        node_id, container = rng.choice(sorted(self.agents)), spec.task.container
        if number == 3:
            spec.labels[SINGLETON_LABEL] = "true"
        match rng.randrange(7):
            case 0:
                spec.task.placement.constraints.append(f"node.hostname=={node_id}")
            case 1:
                spec.task.placement.max_replicas_per_node = 1
            case 2 if not any(each.spec.task.HasField("reservations") for each in self.snapshot.services):
                spec.task.reservations.memory_bytes = 3 * GIB
            case 3:
                getattr(spec.mode, "global").SetInParent()
            case 4:
                container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"v{number}-{{{{.Task.Slot}}}}", target="/v")
            case 5 | 6:
                digest = container.image_digest = f"sha256:{number:064}"
                container.image_in_swarm = True
                self.images[digest] = {node_id, rng.choice((node_id, "n1"))}
                holders = [types.ImageHolder(node_id=each, confirmed=True) for each in sorted(self.images[digest])]
                self._api([Create(types.Image(id=digest, variants=[{"image_id": digest, "holders": holders}]))])
        return spec

    def has_quorum(self) -> bool:
        return 2 * sum(self.agents[each].reachable for each in self.voters) > len(self.voters)

    def decide(self) -> Decision:
        return self.core.decide(self.snapshot, self.now, self.now) if self.has_quorum() else Decision()

    def _answer(self, node_id: str, sent: float) -> None:
        if self.has_quorum():
            super()._answer(node_id, sent)

    def _is_bad(self, task: types.Task) -> bool:
        hosts = self.images.get(self.snapshot.revisions[task.revision_id].spec.task.container.image_digest)
        if hosts is not None and any(self.agents[each].reachable for each in hosts):
            hosts.add(task.node_id)
        return hosts is not None and task.node_id not in hosts

    # Only the containers of `db` use the copied volume.

    def needs(self, task: types.Task) -> list[str]:
        return (CopyingWorld if task.service_id == self.db else LeasingWorld).needs(self, task)

    def starts(self, task: types.Task) -> None:
        (CopyingWorld if task.service_id == self.db else LeasingWorld).starts(self, task)

    def users(self) -> list[str]:
        return sorted({task.node_id for task in self.tasks(self.db) if task.id in self.containers()})


@pytest.mark.parametrize("seed", range(200))
def test_the_forecast_equals_the_outcome(seed: int) -> None:
    world = Swarm(seed)
    lost = world.rng.sample(sorted(world.agents), world.rng.choice((1, 1, 2)))
    effects, primary = predicted(world, *world.voters, without=lost), world.volume.home.node_id
    for node_id in lost:
        world.crash(node_id)
    down = {service.spec.name: 0 for service in world.snapshot.services}
    for _ in range(70):
        for name in down:
            down[name] += not serving(world, name)
        world.run(1)
    for name, seconds in down.items():
        effect, ready = effects[name], serving(world, name)
        assert effect.ready_after == ready, effect
        if not ready:
            assert effect.outcome == "needs-person" and effect.advice, effect
        elif seconds:
            assert effect.outcome == ("loses-data" if name == "db" else "returns"), effect
            assert 0 <= seconds - DOWN_AFTER - effect.seconds <= 5, effect
        else:
            has_data = world.snapshot.services.by_name(name).spec.task.container.mounts
            is_open = ready < effect.ready_before and (has_data or not world.has_quorum())
            assert effect.outcome == ("unknown" if is_open else "unaffected"), effect
    assert ("data" in effects) == (primary in lost)
    if effects["db"].outcome == "loses-data":
        kept = [float(record.split()[1]) for record in world.truth if record.startswith(primary)]
        assert abs(seconds_of(effects["db"].data_since) - kept[-1]) <= 1


@pytest.mark.parametrize(
    ("action", "volume", "outcome"),
    [
        ("without", set(), "needs-person"),
        ("without", {"copies"}, "needs-person"),
        ("without", {"copies", "failover", "backups"}, "loses-data"),
        ("drain", set(), "returns"),
        ("drain", {"copies", "failover", "backups"}, "returns"),
        ("remove", set(), "needs-person"),
        ("remove", {"copies"}, "needs-person"),
        ("remove", {"copies", "failover"}, "loses-data"),
        ("remove", {"backups"}, "needs-person"),
    ],
)
def test_the_same_with_the_agents_own_reports_of_volumes(action: str, volume: set[str], outcome: str) -> None:
    world = VolumeWorld(1, {"data": volume}, first="n3")
    world.run(130)
    request = {"without": ["n3"]} if action == "without" else {action: "n3", "force": True}
    effect = predicted(world, **request)["db"]
    world.rules.nothing_was_changed_in_place()
    assert effect.outcome == outcome
    assert effect.HasField("data_since") == (bool(volume) and action != "drain")
    if action != "drain":
        world.crash("n3")
        world.give_up("data")
    world.commit("api", scenarios(world.snapshot, ForecastRequest(**request), managers(), world.now)[0].changes)
    world.run(120)
    assert serving(world, "db") == effect.ready_after == (outcome != "needs-person")


def test_an_image_that_the_node_with_the_copy_could_not_fetch_is_named() -> None:
    world = CopyingWorld(1, nodes=3, failover=30)
    world.run(70)
    primary, (copy,) = world.volume.home.node_id, world.volume.copies
    name = world.snapshot.services[world.db].spec.task.container.image
    node = copy_of(world.snapshot.nodes[copy.node_id])
    node.description.failed_fetches.add(service_id=world.db, name=name, digest="sha256:old", error="outdated")
    world.commit("dispatcher", [Update(node)])
    assert name not in predicted(world, without=[primary])
    node = copy_of(world.snapshot.nodes[copy.node_id])
    node.description.failed_fetches.add(service_id=world.db, name=name, error="access was refused")
    world.commit("dispatcher", [Update(node)])
    effects = predicted(world, without=[primary])
    assert effects[name].reason == f"{copy.node_id} needs it for db, but could not fetch it: access was refused"
    note = summarize_forecasts([Forecast(nodes=[primary], effects=effects.values())], is_note=True)
    assert note == f"a node with a copy could not fetch the image {name}"
    assert name not in predicted(world, without=[copy.node_id])


def test_a_drain_moves_a_volume_whose_copy_is_on_a_dead_host() -> None:
    world = VolumeWorld(1, {"data": {"copies"}}, first="n3")
    world.run(130)
    world.crash(stored_volume_or_placeholder(world.snapshot, "data").copies[0].node_id)
    world.run(130)
    primary = copy_of(world.snapshot.nodes["n3"])
    volume_report_of(
        primary, stored_volume_or_placeholder(world.snapshot, "data")
    ).problem = "the copy's node cannot be reached"
    world.commit("dispatcher", [Update(primary)])
    assert predicted(world, drain="n3")["db"].outcome == "returns"


def test_a_domain_needs_its_address_its_service_and_what_that_depends_on() -> None:
    world = World(1, nodes=3)
    db, migrate, web = service_spec(1), service_spec(1), service_spec(3)
    db.task.placement.constraints.append("node.hostname==n1")
    migrate.mode.replicated_job.SetInParent()
    migrate.depends_on.add(service="db")
    web.depends_on.add(service="migrate", condition=types.DEPENDENCY_CONDITION_COMPLETED)
    web.routes.add(domain="shop.test", port=80)
    for name, spec in {"db": db, "migrate": migrate, "web": web}.items():
        world.create_service(name, spec)
    world.run(60)

    def outcomes(**proxy: list[str]) -> list[str]:
        cluster = copy_of(world.snapshot.cluster)
        cluster.spec.proxy.CopyFrom(type(cluster.spec.proxy)(**{"constraints": ["node.role==worker"], **proxy}))
        world.commit("api", [Update(cluster)])
        return [predicted(world, without=[node_id])["shop.test"].outcome for node_id in world.agents]

    assert outcomes() == ["needs-person", "unknown", "unknown"]
    assert outcomes(constraints=["node.hostname==n3"]) == ["needs-person", "unaffected", "needs-person"]
    assert outcomes(dns_names=["shop.test"]) == ["needs-person", "returns", "returns"]
    holder = copy_of(world.snapshot.nodes["n2"])
    holder.description.proxy_addresses.append("192.168.0.100")
    world.commit("dispatcher", [Update(holder)])
    assert outcomes(addresses=["192.168.0.100"]) == ["needs-person", "returns", "unaffected"]
    assert predicted(world, without=["n1"])["migrate"].outcome == "unaffected", "it has completed"


@pytest.mark.parametrize(
    ("stack", "ports", "is_declared", "outcomes"),
    [
        ("shop", [80], False, ["unknown"] * 2),
        ("shop", [80], True, ["needs-person", "unaffected"]),
        ("shop", [], False, ["unaffected"] * 2),
        ("", [80], False, ["unaffected"] * 2),
    ],
)
def test_a_server_without_known_clients_may_be_needed_only_by_its_stack(stack, ports, is_declared, outcomes) -> None:
    world = World(1, nodes=3)
    specs = {name: service_spec(3) for name in ("store", "web", "worker", "stranger")}
    network = world.create_network("shop")
    for name in ("store", "web", "worker"):
        specs[name].task.networks.add(network=network)
        specs[name].labels.update({STACK_LABEL: stack} if stack else {})
    specs["store"].task.placement.constraints.append("node.hostname==n1")
    if is_declared:
        specs["web"].depends_on.add(service="store")
    ids = {name: world.create_service(name, spec) for name, spec in specs.items()}
    world.run(60)
    for task in map(copy_of, world.tasks(ids["store"])):
        task.status.open_ports[:] = ports
        world.commit("dispatcher", [Update(task)])
    effects = predicted(world, without=["n1"])
    assert [effects[name].outcome for name in specs] == ["needs-person", *outcomes, "unaffected"]


def test_a_server_that_returns_leaves_no_outcome_in_its_stack_unknown() -> None:
    world = World(1, nodes=3)
    specs = {"store": service_spec(1), "api": service_spec(3)}
    network = world.create_network("shop")
    for spec in specs.values():
        spec.task.networks.add(network=network)
        spec.labels[STACK_LABEL] = "shop"
    ids = {name: world.create_service(name, spec) for name, spec in specs.items()}
    world.run(60)
    for task in map(copy_of, (*world.tasks(ids["store"]), *world.tasks(ids["api"]))):
        task.status.open_ports[:] = [80]
        world.commit("dispatcher", [Update(task)])
    effects = predicted(world, without=[world.tasks(ids["store"])[0].node_id])
    assert [(each.outcome, each.reason) for each in effects.values()] == [
        ("returns", "its tasks would start on another node"),
        ("returns", "it would keep running, but may need the service store"),
    ]
    assert effects["api"].seconds == effects["store"].seconds
    assert (
        summarize_forecasts([Forecast(nodes=["n1"], effects=effects.values())])
        == "without n1, store would be down briefly"
    )


def test_a_backup_that_is_ahead_of_the_reported_copy_leaves_the_failover_open() -> None:
    world = VolumeWorld(1, {"data": {"copies", "failover", "backups"}}, first="n3")
    world.run(111)
    assert {each.outcome for each in predicted(world, without=["n3"]).values()} == {"unknown"}
    world.run(15)
    assert {each.outcome for each in predicted(world, without=["n3"]).values()} == {"loses-data"}


def test_a_service_does_not_return_without_its_image() -> None:
    world, spec, digest = Swarm(1), service_spec(1), f"sha256:{9:064}"
    world.voters = ["n1"]
    spec.task.container.image_digest, spec.task.container.image_in_swarm = digest, True
    spec.task.placement.constraints.append("node.hostname==n3")
    world.images[digest] = {"n3"}
    variant = {"image_id": digest, "holders": [{"node_id": "n3", "confirmed": True}]}
    world.commit("api", [Create(types.Image(id=digest, variants=[variant]))])
    built = world.create_service("built", spec)
    world.run(10)
    world.update_service(built, lambda spec: spec.task.placement.ClearField("constraints"))
    effect = predicted(world, without=["n3"])["built"]
    assert (effect.outcome, effect.reason) == ("needs-person", "no other node has its image good")
    world.crash("n3")
    world.run(30)
    assert not serving(world, "built")


def test_the_note_leaves_out_the_volume_of_the_monitoring() -> None:
    world, prometheus = World(1, nodes=3), service_spec(1)
    prometheus.labels[STACK_LABEL] = MONITORING_STACK
    prometheus.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="metrics", target="/data")
    world.create_service(PROMETHEUS_SERVICE, prometheus)
    world.run(30)
    for brief, expected in ((True, False), (False, True)):
        request, caller = ForecastRequest(brief=brief), Peer("m", Role.MANAGER, "c")
        said = asyncio.run(Forecasts().get(world.snapshot, request, managers(), caller, world.now)).summary
        assert ("prometheus would not return by itself" in said) == expected


def test_an_unknown_outcome_is_named_only_if_the_user_asks() -> None:
    world, web = World(1, nodes=3), service_spec(1)
    web.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv", target="/srv")
    world.create_service("web", web)
    world.run(30)

    def summary(*, brief: bool) -> str:
        request, caller = ForecastRequest(brief=brief), Peer("m", Role.MANAGER, "c")
        return asyncio.run(Forecasts().get(world.snapshot, request, managers(), caller, world.now)).summary

    assert "the outcome for web is unknown" in summary(brief=False) and not summary(brief=True)


@pytest.mark.parametrize("failover", [None, 30])
@pytest.mark.parametrize(("days", "differing"), [(1, 0), (1, 2), (8, 0)])
def test_it_names_a_known_difference_and_an_overdue_comparison(failover, days: int, differing: int) -> None:
    world = CopyingWorld(1, failover=failover)
    world.run(70)
    node = copy_of(world.snapshot.nodes[world.volume.copies[0].node_id])
    comparison = volume_report_of(node, world.volume).comparison
    comparison.differing, comparison.finished_at.seconds = differing, int(world.now) - days * 86400
    world.commit("dispatcher", [Update(node)])
    reason = predicted(world, without=[world.volume.home.node_id])["data"].reason
    assert ("that copy was last compared" in reason) == (days == 8 or bool(differing))
    assert ("known to differ in 2 files" in reason) == bool(differing)


def note_of(world: World, *, later: float = 0.0) -> str:
    """The line that follows a deployment or a healthy `status`."""
    request, caller = ForecastRequest(brief=True), Peer("m", Role.MANAGER, "c")
    return asyncio.run(Forecasts().get(world.snapshot, request, managers(), caller, world.now + later)).summary


def test_copies_with_failover_get_no_note_unless_they_are_far_behind() -> None:
    world = CopyingWorld(1, nodes=3, failover=30)
    world.run(10)
    primary = world.volume.home.node_id
    assert note_of(world) == "", "the first copy is under way"
    assert note_of(world, later=600) == f"without {primary}, db would not return by itself"
    world.run(60)
    assert note_of(world) == note_of(world, later=120) == "", "a report may be two minutes old"
    assert note_of(world, later=3 * 3600) == f"without {primary}, db would lose about 3 hours of writes"


def test_a_copy_without_failover_gets_a_note() -> None:
    world = CopyingWorld(1, nodes=3)
    for seconds in (10, 60):
        world.run(seconds)
        assert note_of(world) == f"without {world.volume.home.node_id}, db would not return by itself"


def test_a_forecast_is_in_the_conditional_and_names_the_seconds_of_writes() -> None:
    world = CopyingWorld(1, nodes=3, failover=30)
    world.run(70)
    effects = predicted(world, without=[world.volume.home.node_id])
    assert list(forecast_lines(Forecast(keeps_quorum=True, effects=effects.values()), 200)) == [
        "! service db would return by itself after 30 s, and would lose about 60 s of writes: it needs the volume data",
        "! volume data would return by itself, and would lose about 60 s of writes: "
        f"its copy on {world.volume.copies[0].node_id} would take over",
    ]
