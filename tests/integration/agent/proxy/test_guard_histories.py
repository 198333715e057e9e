"""Seeded histories of commands against the real managers' API and the real HAProxy. No command removes a guard by name.

So a path that has refused a stranger never answers one, in production or in its clone, until its site is gone.
"""

import json
import random
from collections import Counter

import pytest
from swarm.specs.https.closed import open_routes
from swarm.specs.https.guards import guards_of
from swarm.specs.https.routes import route_name, show_route
from swarm.v1.dispatcher_pb2 import Endpoint
from swarm.v1.proxy_pb2 import ProxySettings
from swarm.v1.types_pb2 import ServiceSpec

from agent.proxy.snapshot import ProxySnapshot
from orchestrator.cli import main
from orchestrator.core.dispatcher.assignments.proxies import build_routed_service_message
from orchestrator.core.store import kinds
from tests.support.cli.routed_services import Swarm, reaper, swarm
from tests.support.https.proxy_node import USERS, Node, certificate

__all__ = ["reaper", "swarm"]

pytestmark = pytest.mark.slow

SHOP, OTHER, PREVIEW, WILDCARD = "a.x.test", "b.x.test", "pr.test", "*.x.test"
PATHS = ("", "/p", "/p/q", "/r")
GUARDS = (",basic-auth=staff", ",allow=192.0.2.1")
STEPS = 60
Request = tuple[str, str]  # a host and a path


class History:
    """The stack `s` uses only SHOP, and its clone `pr` only PREVIEW. Other services use SHOP and the wildcard."""

    def __init__(self, seed: int, swarm: Swarm, node: Node, port: int) -> None:
        self.rng, self.swarm, self.node, self.port = random.Random(seed), swarm, node, port
        self.guarded: set[Request] = set()
        self.lines: list[str] = []
        self.accepted = Counter[str]()

    def play(self) -> None:
        self.swarm.run(f"secret create staff {self.swarm.file(USERS)}")
        moves = [self.create, self.add, self.add, self.replace, self.remove, self.roll_back]
        moves += [self.deploy, self.deploy, self.clone, self.roll_back_stack]
        for _ in range(STEPS):
            move = self.rng.choice(moves)
            self.lines.append(line := move())
            if main.run(["-H", self.swarm.served.host, *line.split()]) == 0:
                self.accepted[move.__name__] += 1
                self.check()

    def check(self) -> None:
        self.node.apply(self._for_proxy())
        assert not self.node.problems()
        hosts = (SHOP, OTHER, PREVIEW)
        headers = {host: {"Host": host, "X-Forwarded-Proto": "https"} for host in hosts}
        seen = {(host, path): self.node.http(f"{path}/", headers[host]).status for host in hosts for path in PATHS}
        assert set(seen.values()) <= {200, 401, 403, 404, 503}
        self.guarded -= {request for request, status in seen.items() if status == 404}
        self.guarded |= {
            (host, path) for (host, path), status in seen.items() if status in (401, 403) and host != PREVIEW
        }
        is_live = any(open_routes(spec) for spec in self._specs("s_"))
        copied = {(PREVIEW, path) for host, path in self.guarded if host == SHOP and is_live}
        opened = [request for request in self.guarded | copied if seen[request] == 200]
        assert not opened, f"a stranger gets {opened} after\n" + "\n".join(self.lines)
        self.accepted["public"] += 200 in seen.values()

    def _for_proxy(self) -> ProxySnapshot:
        """Each service has one task, which answers every request. The test is the load balancer that ends TLS."""
        state = self.swarm.served.api.snapshot
        services = state.services.routed()
        return ProxySnapshot(
            ProxySettings(spec={"trusted": ["127.0.0.1"]}),
            tuple(build_routed_service_message(state, each) for each in services),
            tuple(
                Endpoint(
                    service_id=each.id, task_id="one", address="127.0.0.1", serving=True, revision_id=each.revision_id
                )
                for each in services
            ),
            (certificate(SHOP),),
            {each.id: each.spec.data for each in state.table(kinds.SECRET)},
        )

    def _specs(self, start: str = "") -> list[ServiceSpec]:
        found = (each.spec for each in self.swarm.served.api.snapshot.services if not each.removing)
        return sorted((spec for spec in found if spec.name.startswith(start)), key=lambda spec: spec.name)

    def _service(self) -> str:
        return self.rng.choice([spec.name for spec in self._specs()] or ["none"])

    def _route(self, service: str) -> str:
        domain = {"s": SHOP, "pr": PREVIEW}.get(service.partition("_")[0]) or self.rng.choice((SHOP, WILDCARD))
        return (
            f"{domain}{self.rng.choice(('', *PATHS))},port={self.port}{self.rng.choice(('', ',sticky', ',rate=1000'))}"
        )

    def _new_tasks(self) -> str:
        return f"--env-add STEP={len(self.lines)}" if self.rng.random() < 0.7 else ""

    def create(self) -> str:
        name = f"lone{len(self.lines)}"
        return f"service create -d --name {name} --domain {self._route(name)}{self.rng.choice(('', *GUARDS))} web"

    def add(self) -> str:
        name = self._service()
        return f"service update -d {self._new_tasks()} --domain-add {self._route(name)} {name}"

    def replace(self) -> str:
        name = self._service()
        return f"service update -d {self._new_tasks()} --domain {self._route(name)} {name}"

    def remove(self) -> str:
        return f"service rm {self._service()}"

    def roll_back(self) -> str:
        state = self.swarm.served.api.snapshot
        earlier = [each for each in state.revisions if each.id != state.services[each.service_id].revision_id]
        number, name = self.rng.choice(sorted((each.number, each.spec.name) for each in earlier) or [(1, "none")])
        return f"service rollback -d --to {number} {name}"

    def roll_back_stack(self) -> str:
        releases = self.swarm.served.api.snapshot.releases.of_stack("s")
        return f"stack rollback -d --to {self.rng.choice([each.number for each in releases] or [1])} s"

    def deploy(self) -> str:
        """A file states whole routes, so it repeats the guards. It moves routes, and leaves services out."""
        names = self.rng.sample("abc", self.rng.randint(1, 3))
        routes = {
            route_name(route): show_route(route)
            for spec in self._specs("s_")
            for route in open_routes(spec)
            if guards_of(route) and spec.name.removeprefix("s_") in names
        }
        taken = {route_name(route) for spec in self._specs("lone") for route in open_routes(spec)}
        is_new = not any(route.domain == SHOP for spec in self._specs() for route in spec.routes)
        for path in sorted({"", *self.rng.sample(PATHS, 2)}):
            is_guarded = (SHOP, path) in self.guarded or (is_new and any(host == SHOP for host, _ in self.guarded))
            guard = self.rng.choice(GUARDS) if is_guarded or (path and self.rng.random() < 0.6) else ""
            if SHOP + path not in taken:
                routes.setdefault(SHOP + path, f"{SHOP}{path},port={self.port}{guard}")
        return self._deployment(names, list(routes.values()), "s")

    def clone(self) -> str:
        routes = [f"{PREVIEW}{path},port={self.port}" for path in sorted({"", self.rng.choice(PATHS)})]
        return self._deployment(self.rng.sample("abc", 2), routes, "--data-from s pr")

    def _deployment(self, names: list[str], routes: list[str], arguments: str) -> str:
        owners = {route: self.rng.choice(names) for route in routes}
        domains = {name: [route for route in routes if owners[route] == name] for name in names}
        services = {name: {"image": "web", "deploy": {"replicas": 0}, "x-domains": domains[name]} for name in names}
        path = self.swarm.directory / f"{len(self.lines)}.json"
        path.write_text(json.dumps({"services": services}))
        return f"stack deploy -d --prune -c {path} {arguments}"


@pytest.mark.usefixtures("reaper")
@pytest.mark.parametrize("seed", range(4))
def test_a_guarded_path_never_answers_a_stranger(seed: int, swarm: Swarm, node: Node, one: int) -> None:
    history = History(seed, swarm, node, one)
    history.play()
    assert history.accepted["public"] and all(history.accepted[move] for move in ("add", "remove", "deploy", "clone"))
