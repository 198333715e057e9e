"""What proxy nodes hold, and that no other node gets a key."""

import random

import pytest
from swarm.rules.routing import routed_service
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.proxy_pb2 import ProxySettings
from swarm.v1.routes_pb2 import Route, RouteSecret
from swarm.v1.users_pb2 import Credential, Rights, SiteCookie, User, UserSpec

from agent.proxy.sites import sites_of
from agent.proxy.snapshot import ProxySnapshot
from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.store import Change, Create, Remove, Update, copy_of, kinds
from orchestrator.features.findings.routes.proxies import proxy_findings
from tests.support.managers.dispatcher_worlds import BACK, INGRESS, revision, task
from tests.support.managers.proxy_assignments import NODES, Swarm, certificate, routed


def secret(id_: str) -> types.Secret:
    return types.Secret(id=id_, number=1, spec=types.FileSpec(name=id_, data=b"hidden"))


async def test_proxy_nodes_get_the_routes_with_their_certificates_and_secrets() -> None:
    swarm = await Swarm().start()
    await swarm.commit(Create(certificate("unused", "b.example.com", in_use=False)), Create(secret("pem")))
    assert not swarm.held("n1"), "no routes, no proxy"

    own = Route(domain="own.test", certificate=RouteSecret(id="pem", name="pem"))
    web = routed("web", Route(domain="a.example.com"), own)
    diff = await swarm.commit(Create(web), Create(certificate("exact", "a.example.com")))
    assert swarm.held("n1").keys() == {"proxy", "web", "exact", "pem"}
    assert diff.affected_nodes() == {"n1"}

    failed = copy_of(swarm.snapshot.table(kinds.SITE_CERTIFICATE)["exact"])
    failed.renew_at.seconds = 60
    assert (await swarm.commit(Update(failed))).affected_nodes() == set()

    await swarm.commit(swarm.select("node.hostname==host2"))
    assert not swarm.held("n1") and swarm.held("n2")["exact"].private_key_pem == b"key"

    changed = copy_of(swarm.snapshot.nodes["n2"])
    changed.spec.availability = types.AVAILABILITY_DRAIN
    await swarm.commit(Update(changed))
    assert swarm.held("n2"), "DNS still names a drained node"


async def test_each_proxy_knows_how_many_share_the_requests() -> None:
    swarm = await Swarm().start()
    await swarm.commit(Create(routed("web", Route(domain="a.test"))), swarm.select("node.hostname!=host3"))
    assert swarm.held("n1")["proxy"].proxies == 2
    lost = copy_of(swarm.snapshot.nodes["n2"])
    lost.status.state = types.NODE_STATE_DOWN
    await swarm.commit(Update(lost))
    assert swarm.held("n1")["proxy"].proxies == 1


async def test_each_revision_has_the_port_of_its_image() -> None:
    swarm = await Swarm().start()
    web, old, unknown = routed("web", Route(domain="a.test")), revision("r1", "web"), revision("r2", "web")
    old.spec.image_ports.append(80)
    web.spec.image_ports.append(8080)
    unknown.number = 2
    await swarm.commit(Create(web), Create(old), Create(unknown), Create(task("t1", "n2", BACK, INGRESS)))
    assert swarm.held("n1")["web"].default_ports == {"r1": 80, "r2": 8080}
    assert swarm.agents["n1"].objects[wire.endpoint_key(INGRESS, "t1")].endpoint.revision_id == "r1"
    await swarm.commit(Remove(kinds.REVISION, "r2"))
    assert swarm.held("n1")["web"].default_ports == {"r1": 80}


def test_old_tasks_keep_their_port_if_an_update_changes_it_with_their_program() -> None:
    web = routed("web", Route(domain="a.test", port=3000))
    old, same = (types.ServiceRevision(id=id_, spec=web.spec) for id_ in ("old", "same"))
    old.spec.task.container.image = "web:old"
    old.spec.routes[0].port = same.spec.routes[0].port = 80
    tasks = [
        dispatcher.Endpoint(service_id=web.id, task_id=id_, revision_id=id_, address="10.0.0.2", serving=True)
        for id_ in ("old", "same")
    ]
    held = ProxySnapshot(ProxySettings(), (routed_service(web, [old, same]),), tuple(tasks))
    assert [target.address for target in sites_of(held, str).routes["a.test"].targets] == [
        "10.0.0.2:80",
        "10.0.0.2:3000",
    ]


async def test_a_change_of_one_route_sends_only_its_service() -> None:
    swarm = await Swarm().start()
    await swarm.commit(*(Create(routed(f"s{number}", Route(domain=f"{number}.test"))) for number in range(20)))
    changed = copy_of(swarm.snapshot.services["s7"])
    changed.spec.routes[0].sticky = True
    diff = await swarm.commit(Update(changed))
    assert diff.affected_nodes() == {"n1"}
    assert list(diff.changes_for_node("n1")) == [wire.Key(dispatcher.ASSIGNED_KIND_OTHER, "swarm.v1.RoutedService/s7")]


@pytest.mark.parametrize("seed", range(4))
async def test_random_histories_give_keys_only_to_proxy_nodes(seed: int) -> None:
    rng, swarm = random.Random(seed), await Swarm().start()
    uses = revision("r1", "db")
    uses.spec.task.container.secrets.add(id="users")
    await swarm.commit(Create(secret("users")), Create(uses), Create(task("t1", "n2", BACK)))
    for step in range(60):
        await swarm.commit(*(change(swarm, rng, step) for change in rng.sample(_CHANGES, rng.randint(1, 4))))
        snapshot = swarm.snapshot
        services = {each.id: each.spec.routes for each in snapshot.services if each.spec.routes and not each.removing}
        routes = [route for each in services.values() for route in each]
        issued = {each.id for each in snapshot.table(kinds.SITE_CERTIFICATE) if each.in_use}
        secrets = {route.basic_auth.id for route in routes} - {""}
        for node_id in NODES:
            assert snapshot.cluster is not None
            by_label, each = snapshot.cluster.spec.proxy.constraints, snapshot.nodes[node_id]
            selected = each.spec.labels.get("edge") == "yes" if by_label else each.role == types.NODE_ROLE_MANAGER
            wanted = {*(["proxy"] if routes else []), *services, *issued, *secrets} if selected else set()
            assert swarm.held(node_id).keys() == wanted | ({"users"} if node_id == "n2" else set())


def _change_service(swarm: Swarm, rng: random.Random, step: int) -> Change:
    id_ = rng.choice("ab")
    stored = swarm.snapshot.services.get(id_)
    if stored is not None and rng.random() < 0.2:
        return Remove(kinds.SERVICE, id_)
    changed = routed(id_) if stored is None else copy_of(stored)
    changed.ClearField("virtual_ips")
    changed.removing = rng.random() < 0.2
    del changed.spec.routes[:]
    for domain in rng.sample(["a.test", "b.test", "*.test"], rng.randint(0, 2)):
        changed.spec.routes.add(
            domain=domain, path=f"/{id_}", basic_auth=rng.choice([None, RouteSecret(id="users", name="users")])
        )
    return Create(changed) if stored is None else Update(changed)


def _change_certificate(swarm: Swarm, rng: random.Random, step: int) -> Change:
    name = rng.choice(["a.test", "b.test", "*.test"])
    stored = swarm.snapshot.table(kinds.SITE_CERTIFICATE).by_name(name)
    if stored is None:
        return Create(certificate(f"c{step}", name))
    renewed = copy_of(stored)
    renewed.chain_pem, renewed.in_use = b"%d" % step, rng.random() < 0.7
    return rng.choice([Update(renewed), Remove(kinds.SITE_CERTIFICATE, stored.id)])


def _change_node(swarm: Swarm, rng: random.Random, step: int) -> Change:
    changed = copy_of(swarm.snapshot.nodes[rng.choice(NODES[1:])])
    changed.role = rng.choice([types.NODE_ROLE_MANAGER, types.NODE_ROLE_WORKER])
    changed.spec.labels["edge"] = rng.choice(["yes", "no"])
    return Update(changed)


def _change_selection(swarm: Swarm, rng: random.Random, step: int) -> Change:
    return swarm.select(*rng.choice([[], ["node.labels.edge==yes"]]))


_CHANGES = (_change_service, _change_certificate, _change_node, _change_selection)


async def test_proxy_nodes_follow_the_console_and_the_logins() -> None:
    swarm = await Swarm().start()
    await swarm.commit(Create(routed("web", Route(domain="a.test", login="shop"))))
    assert not swarm.held("n1")["web"].routes[0].allow
    assert [(each.type, each.kind) for each in proxy_findings(swarm.snapshot)] == [("service", "no-console")]

    cluster = copy_of(swarm.snapshot.cluster)
    cluster.spec.console.CopyFrom(Route(domain="c.test", certificate=RouteSecret(name="pem")))
    ann = User(id="u", spec=UserSpec(name="ann", rights=Rights(admin=True)))
    session = Credential(id="session", user_id="u", site_cookies=[SiteCookie(host="a.test", digest="D")])
    await swarm.commit(Update(cluster), Create(secret("pem")), Create(ann), Create(session))
    assert swarm.held("n1").keys() == {"proxy", "web", "console", "pem", "session"} and not swarm.held("n2")
    assert not list(proxy_findings(swarm.snapshot))

    newer = types.Secret(id="newer", number=2, spec=secret("pem").spec)
    await swarm.commit(Create(newer), Remove(kinds.USER, "u"))
    assert swarm.held("n1").keys() == {"proxy", "web", "console", "newer"}


async def test_the_keys_follow_the_node_that_a_name_means() -> None:
    swarm = await Swarm().start()
    await swarm.commit(Create(certificate("c1", "a.test")), swarm.select("node.hostname==edge"))
    for holder, other in (("n2", "n3"), ("n3", "n2")):
        cluster = copy_of(swarm.snapshot.cluster)
        cluster.ClearField("named_proxies")
        cluster.named_proxies.add(constraint="node.hostname==edge", node_ids=[holder])
        await swarm.commit(Update(cluster))
        assert "c1" in swarm.held(holder) and not swarm.held(other)
