"""Seeded histories of deployments and rollbacks. A request that needs a password or an address never gets by without."""

import json
import random
from contextlib import suppress
from copy import deepcopy

import pytest
from swarm.basics.errors import AlreadyExists, FailedPrecondition
from swarm.basics.ids import id_source
from swarm.basics.packing import packed
from swarm.specs.https.routes import Routes, parse_route
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import Route
from swarm.v1.stacks_pb2 import PRUNING_WHEN_SERVED

from orchestrator.api.services.requests import change_service
from orchestrator.core.objects import plain
from orchestrator.core.services.rollbacks import spec_after_rollback
from orchestrator.core.store import Snapshot, Update, copy_of, kinds
from orchestrator.features.delivery.releases import beginning, draft
from orchestrator.features.delivery.releases import history as stack_history
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.progression import advance
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served
from tests.support.https.secrets import USERS
from tests.support.simulations.control_plane.world import World
from tests.support.stacks.compose import stack
from tests.support.stacks.planning import Swarm

NAMES = [domain + path for domain in ("a.x.test", "*.x.test") for path in ("", "/p", "/p/q")]
REQUESTS = [(host, path) for host in ("a.x.test", "b.x.test") for path in ("/", "/p/", "/p/q/")]
GUARDS = ["", "", "", ",basic-auth=s_staff", ",allow=192.0.2.1", ",basic-auth=s_staff,allow=192.0.2.0/24"]


def demands(snapshot: Snapshot, host: str, path: str) -> set[str] | None:
    """A model of the proxy: what a request needs to reach a task. None if it reaches none."""
    routes = [route for service in snapshot.services for route in service.spec.routes]
    assert len({(route.domain, route.path) for route in routes}) == len(routes)
    domain = host if any(route.domain == host for route in routes) else "*.x.test"
    matching = [route for route in routes if route.domain == domain and path.startswith(f"{route.path}/")]
    route = max(matching, key=lambda route: len(route.path), default=None)
    return (
        None if route is None or route.redirect or route.maintenance else {route.basic_auth.name, *route.allow} - {""}
    )


def random_route(rng: random.Random, name: str) -> str:
    return name + (",redirect=b.test" if rng.random() < 0.1 else f",port={rng.choice((80, 81))}{rng.choice(GUARDS)}")


def random_stack(rng: random.Random) -> Stack:
    names = rng.sample("abcd", rng.randint(1, 3))
    services = {
        name: {"image": "x", "x-domains": [], "depends_on": names[: rng.randint(0, place)]}
        for place, name in enumerate(names)
    }
    for name in rng.sample(NAMES, rng.randint(0, 5)):
        services[rng.choice(names)]["x-domains"].append(random_route(rng, name))
    text = json.dumps({"services": services, "secrets": {"staff": {"file": "users"}}})
    return stack(text, files={"/p/users": USERS})


@pytest.mark.parametrize("seed", range(8))
def test_each_step_of_a_deployment_has_the_old_guards_or_the_new_ones(seed: int) -> None:
    rng, swarm = random.Random(seed), Swarm()
    for _ in range(40):
        wanted, states = random_stack(rng), [swarm.snapshot]
        planned = swarm.plan(wanted, prune=True)
        for step in (*planned.steps, *planned.pruned):
            swarm.execute([step], compare=False)
            states.append(swarm.snapshot)
        assert not swarm.plan(wanted, prune=True).changes
        for request in REQUESTS:
            seen = [demands(state, *request) for state in states]
            ends = [each for each in (seen[0], seen[-1]) if each is not None] or [set()]
            assert all(each is None or any(each >= end for end in ends) for each in seen), (request, seen)
        swarm.snapshot = rng.choice([states[-1], rng.choice(states)])  # it may be interrupted


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_releases_keep_requests_guarded_and_their_rollbacks_remove_no_guard(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 2:
        monkeypatch.setattr(draft, "TRANSACTION_BYTES", 1)  # so the leader plans again after each step
    rng, world, users = random.Random(seed), World(seed, nodes=0), b""
    for number in range(40):
        states, served = [world.snapshot], world.snapshot.releases.of_stack("s")
        if is_rollback := served and rng.random() < 0.4:
            history = stack_history.ReleaseHistory(world.snapshot, "s", world.new_id)
            commits = beginning.roll_back(history, rng.choice(served), ReleaseOptions(), world.now).commits
        else:
            wanted, options = random_stack(rng), ReleaseOptions(pruning=PRUNING_WHEN_SERVED)
            wanted.secrets[0].data = users = USERS.replace(b"ann", b"user%d" % number)
            for spec in wanted.services:
                spec.mode.replicated.replicas = 0
            commits = beginning.deploy(world.snapshot, wanted, options, world.now, ids=world.new_id).commits
        while commits:
            for changes in commits:
                assert not world.commit("api", changes).error and len(states) < 100
                world.run(0.1)
                states.append(world.snapshot)
            commits = advance(
                world.snapshot, world.snapshot.releases.of_stack("s")[-1], world.now, ids=world.new_id
            ).commits
        last = world.snapshot.releases.of_stack("s")[-1]
        assert has_served(last) and not last.error
        for request in REQUESTS:
            seen = [demands(state, *request) for state in states]
            ends = [each for each in (seen[0], seen[-1]) if each is not None] or [set()]
            ends = ends[:1] if is_rollback else ends
            assert all(each is None or any(each >= end for end in ends) for each in seen), (request, seen)
        for service in world.snapshot.services:
            Routes().check(service.spec)
            for route in service.spec.routes:
                if route.basic_auth.name and not route.maintenance:
                    assert world.snapshot.get(kinds.SECRET, route.basic_auth.id).spec.data == users


class History:
    """Two services whose users change routes, tasks and the secret."""

    def __init__(self, seed: int) -> None:
        self.rng, self._ids = random.Random(seed), id_source(random.Random(f"ids {seed}"))
        text = "services: {a: {image: x}, b: {image: x}}\nsecrets: {staff: {environment: KEY}}"
        self.snapshot = Swarm(text).snapshot
        for service in self.snapshot.services:
            service.meta.version = 1  # as a commit does; an update without a version only scales

    @property
    def users(self) -> types.Secret:
        return self.snapshot.table(kinds.SECRET).by_name("s_staff")

    def request(self, service: types.Service, **fields: object) -> None:
        request = control.UpdateServiceRequest(reference=service.id, version=service.meta.version, **fields)
        with suppress(AlreadyExists, FailedPrecondition):
            self.snapshot = self.snapshot.with_changes(change_service(self.snapshot, request, 0, ids=self._ids).changes)

    def update(self, service: types.Service) -> None:
        spec, names = deepcopy(service.spec), self.rng.sample(NAMES, self.rng.randint(0, 2))
        routes: list[Route] = [route for route in service.spec.routes if route.domain + route.path not in names]
        routes += [parse_route(random_route(self.rng, name)) for name in names if self.rng.random() < 0.6]
        del spec.routes[:]
        spec.routes.extend(routes)
        if not names or self.rng.random() < 0.5:
            spec.task.container.env[:] = [f"VERSION={self._ids()}"]
        self.request(service, spec=spec, canary_tasks=0 if names else self.rng.randint(0, 1))

    def remove_user(self) -> None:
        spec = types.FileSpec(name="s_staff", data=self._ids().encode())
        request = control.UpdateObjectRequest(reference="s_staff", spec=packed(spec), version=self.users.meta.version)
        self.snapshot = self.snapshot.with_changes(
            plain.update_object(self.snapshot, kinds.SECRET, request, ids=self._ids)
        )
        for service in map(copy_of, self.snapshot.services):
            for route in service.spec.routes:
                if route.basic_auth.name:
                    route.basic_auth.id = ""
            self.request(service, spec=service.spec)

    def roll_back(self, service: types.Service) -> None:
        previous = self.snapshot.revisions.get(service.previous_revision_id)
        if previous is not None and self.rng.random() < 0.3:  # as after a failed update
            back = copy_of(service)
            back.spec.CopyFrom(spec_after_rollback(self.snapshot, service, previous)[0])
            back.revision_id, back.previous_revision_id = previous.id, ""
            self.snapshot = self.snapshot.with_changes([Update(back)])
        elif service.HasField("canary") and self.rng.random() < 0.5:
            self.request(service, promote=True)
        else:
            number = self.rng.randint(1, len(self.snapshot.revisions.of_service(service.id)))
            self.request(service, rollback=True, revision=self.rng.choice((0, number)))


@pytest.mark.parametrize("seed", range(8))
def test_no_rollback_removes_a_guard_or_brings_a_user_back(seed: int) -> None:
    history = History(seed)
    for _ in range(400):
        before, chance = history.snapshot, history.rng.random()
        service = before.services.by_name(history.rng.choice(("s_a", "s_b")))
        if chance < 0.6:
            history.update(service)
        elif chance < 0.65:
            history.remove_user()
        else:
            history.roll_back(service)
            for request in REQUESTS:
                old, new = demands(before, *request), demands(history.snapshot, *request)
                assert new is None or new >= (old or set()), request
            spec = history.snapshot.services[service.id].spec
            assert {route.basic_auth.id for route in spec.routes} <= {"", history.users.id}
            Routes().check(spec)
