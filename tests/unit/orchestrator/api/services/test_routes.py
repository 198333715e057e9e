"""Routes from the command line, Compose files and Docker's API to the store. The agents are fakes."""

import json
from typing import Any

import pytest
from swarm.basics.errors import AlreadyExists, FailedPrecondition
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.specs.https.routes import parse_route
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.reaper import reap_secrets_and_configs
from orchestrator.core.services.changes import create_service
from orchestrator.core.services.rollbacks import spec_after_rollback
from orchestrator.core.store import Create, Update, copy_of, kinds
from orchestrator.features.findings.routes.proxies import proxy_findings
from tests.support.cli.routed_services import Swarm, swarm
from tests.support.docker_api.calls import SwarmClient
from tests.support.https.secrets import USERS, certificate_pem
from tests.support.managers.api import as_new_field, web

__all__ = ["swarm"]


def test_routes_are_listed_and_belong_to_one_service(swarm: Swarm) -> None:
    created = swarm.run("service create -d --domain shop.test,issuer=internal --domain www.test,redirect=shop.test web")
    assert "has the address https://shop.test" in created
    assert "https://shop.test (+1)" in swarm.run("service ls")
    assert "www.test,redirect=shop.test" in swarm.run("service inspect --pretty web")
    assert 'shop.test is already routed to service "web"' in swarm.run(
        "service create -d --domain Shop.test next", fails=True
    )
    swarm.run(f"secret create tls {swarm.file(certificate_pem('shop.test'))}")
    assert "has issuer=internal in" in swarm.run(
        "service create -d --domain shop.test/a,certificate=tls next", fails=True
    )
    swarm.run("service update -d --domain-add shop.test web")
    swarm.run("service create -d --domain shop.test/a,certificate=tls next")
    rows = [json.loads(line) for line in swarm.run("route ls --format json").splitlines()]
    assert [[row[key] for key in ("Name", "Service", "Target", "Certificate", "State")] for row in rows] == [
        ["shop.test", "web", ":8080", "secret tls", "valid"],
        ["shop.test/a", "next", ":3000", "secret tls", "valid"],
        ["www.test", "web", "-> shop.test", "", "pending"],
    ]
    assert swarm.run("route ls -q --filter service=next") == "shop.test/a\n"
    assert len(swarm.served.api.snapshot.revisions) == 2, "a change of routes replaces no task"
    swarm.run("service rm web")
    assert "no longer has the address https://shop.test/a" in swarm.run("service update -d --domain shop.test next")


def test_the_store_refuses_the_second_of_two_concurrent_requests(swarm: Swarm) -> None:
    api, specs = swarm.served.api, [web("one"), web("two")]
    for spec in specs:
        spec.routes.append(parse_route("shop.test,port=80"))
    first, second = (create_service(api.snapshot, spec, ids=api.ids).changes for spec in specs)
    swarm.served.commit(first)
    with pytest.raises(AlreadyExists, match='already routed to service "one"'):
        swarm.served.commit(second)


def test_the_default_port_is_the_only_one_of_the_image(swarm: Swarm) -> None:
    assert "exposes no TCP port; name the containers' port, as in a.test,port=8080" in swarm.run(
        "service create -d --domain a.test none", fails=True
    )
    assert "exposes the ports 80" in swarm.run("service create -d --domain a.test two", fails=True)
    swarm.knowing = ""
    assert "could not be asked for its port" in swarm.run("service create -d --domain a.test web", fails=True)
    swarm.run("service create -d web")
    swarm.knowing = "Inspect"
    swarm.run("service update -d --domain a.test web")
    swarm.run("service update -d --image next web")
    revisions = sorted(swarm.served.api.snapshot.revisions, key=lambda revision: revision.number)
    assert [list(revision.spec.image_ports) for revision in revisions] == [[8080], [3000]]
    swarm.run("service rollback -d web")
    assert swarm.service("web").spec.image_ports == [8080]
    swarm.knowing = ""
    assert "its domains keep port 8080" in swarm.run("service update -d --image none web")


def test_a_rollback_undoes_the_routes_of_the_update_and_keeps_later_ones(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test,port=1 web")
    swarm.run("service update -d --domain-add b.test web")
    swarm.run("service update -d --image next --domain a.test,port=2 --domain c.test web")
    swarm.run("service update -d --domain-add a.test/admin,allow=10.0.0.1 web")
    swarm.run("service create -d --name other --domain b.test web")
    assert 'b.test is already routed to service "other"' in swarm.run("service rollback -d web", fails=True)
    swarm.run("service rm other")
    swarm.run("service rollback -d web")
    assert swarm.routes("web") == ["a.test,port=1", "a.test/admin,allow=10.0.0.1", "b.test"]
    swarm.run("service rollback -d --to 2 web")
    assert swarm.routes("web") == ["a.test,port=2", "a.test/admin,allow=10.0.0.1", "c.test"]


def test_simultaneous_rollbacks_do_not_take_the_same_route(swarm: Swarm) -> None:
    for name in ("one", "two"):
        swarm.run(f"service create -d --name {name} --domain a.test web")
        swarm.run(f"service update -d --image next --domain {name}.test {name}")
        updating = copy_of(swarm.service(name))
        updating.update_status.state = types.UPDATE_STATE_UPDATING
        swarm.served.commit([Update(updating)])
    snapshot = swarm.served.api.snapshot
    for service in snapshot.services:
        spec, problem = spec_after_rollback(snapshot, service, snapshot.revisions[service.previous_revision_id])
        assert (spec.task.container.image, spec.image_ports, spec.routes) == ("web", [8080], service.spec.routes)
        assert "a.test" in problem


def test_routes_follow_and_hold_their_secrets(swarm: Swarm) -> None:
    create = "service create -d --domain a.test,basic-auth=users web"
    assert "swarmctl secret create users" in swarm.run(create, fails=True)
    swarm.run(f"secret create users {swarm.file('ann:plain')}")
    assert 'secret "users": line 1 has no bcrypt' in swarm.run(create, fails=True)
    swarm.run(f"secret update users {swarm.file(USERS)}")
    swarm.run(create)
    assert not swarm.service("web").spec.task.container.secrets
    assert 'is used by service "web"' in swarm.run("secret rm users", fails=True)
    versions = {swarm.service("web").spec.routes[0].basic_auth.id}
    assert "line 1" in swarm.run(f"secret update -d users {swarm.file('bad')}", fails=True)
    swarm.run(f"secret update -d users {swarm.file(USERS.replace(b'ann', b'bob'))}")
    versions.add(swarm.service("web").spec.routes[0].basic_auth.id)
    swarm.run(f"secret create other {swarm.file(USERS)}")
    swarm.run("service update -d --domain-add b.test,basic-auth=other web")
    held = swarm.service("web").spec.routes[1].basic_auth.id
    newer = copy_of(swarm.served.api.snapshot.table(kinds.SECRET)[held])
    newer.id, newer.number = "newer", 2
    swarm.served.commit([Create(newer)])
    (reaped,) = reap_secrets_and_configs(swarm.served.api.snapshot)
    assert len(versions) == 2 and reaped.id not in {*versions, held}


def test_ports_80_and_443_stay_with_their_users(swarm: Swarm) -> None:
    create = "service create -d --domain a.test web"
    swarm.run("service create -d --name traefik -p 443:443 web")
    assert 'needs port 443/tcp, which service "traefik" publishes' in swarm.run(create, fails=True)
    swarm.run("service update -d --publish-rm 443 -p published=80,target=80,mode=host traefik")
    assert "needs port 80/tcp" in swarm.run(create, fails=True)
    swarm.run("service update -d --constraint-add node.role==worker traefik")
    swarm.program = "haproxy (pid 7)"  # the operator's; agents do not report the swarm's own
    assert 'used by haproxy (pid 7) on node "host1"' in swarm.run(create, fails=True)
    swarm.program = ""
    swarm.run(create)
    swarm.program = "nginx (pid 8)"
    swarm.run("service create -d --domain b.test next")
    swarm.run("service create -d -p 8081:80 none")  # the node still names port 443, which nobody asked about
    assert "the proxy needs port 443/tcp" in swarm.run("service create -d -p 443:80 none", fails=True)
    assert "the proxy needs port 80/tcp" in swarm.run(
        "service update -d --constraint-rm node.role==worker traefik", fails=True
    )


def test_a_stack_is_checked_first_and_then_has_no_difference(swarm: Swarm) -> None:
    (swarm.directory / "pem").write_bytes(certificate_pem("a.test"))
    text = """
        services:
          one: {image: web, x-domains: ['a.test,certificate=tls']}
          two: {image: IMAGE, deploy: {labels: [swarm.domain=a.test/two, 'swarm.domain.x=a.test/x,certificate=tls']}}
        secrets: {tls: {file: pem}}
        """
    refused = swarm.run(f"stack deploy -d -c {swarm.file(text.replace('IMAGE', 'two'))} s", fails=True)
    assert "exposes the ports" in refused and "Nothing was deployed" in refused
    assert not swarm.served.api.snapshot.services
    for version in (text, text.replace("a.test", "b.test")):
        arguments = f"-c {swarm.file(version.replace('IMAGE', 'next'))} s"
        assert "has the address https://" in swarm.run(f"stack deploy -d {arguments}")
        assert swarm.run(f"stack diff {arguments}") == "No difference\n"
        (swarm.directory / "pem").write_bytes(certificate_pem("b.test"))
    assert swarm.routes("s_two") == ["b.test/two", "b.test/x,certificate=s_tls"]


async def test_dockers_clients_read_and_write_routes_as_labels(swarm: Swarm) -> None:
    client, labels = SwarmClient(swarm.served), {"swarm.domain.a": "A.test, sticky", "team": "shop"}
    body = {"Name": "web", "Labels": labels, "TaskTemplate": {"ContainerSpec": {"Image": "web"}}}
    assert (await client.ask("POST", "/services/create", body)).status == 201

    async def update(**changed: str | None) -> dict[str, str]:
        found = (await client.ask("GET", "/services/web")).json
        wanted = {**found["Spec"]["Labels"], **{key.replace("_", "."): value for key, value in changed.items()}}
        found["Spec"]["Labels"] = {key: value for key, value in wanted.items() if value is not None}
        answer = await client.ask("POST", "/services/web/update", found["Spec"], version=str(found["Version"]["Index"]))
        assert answer.status == 200, answer
        return dict((await client.ask("GET", "/services/web")).json["Spec"]["Labels"])

    assert await update() == labels
    swarm.run("service update -d --domain-add b.test web")
    before = swarm.service("web").spec
    assert await update() == labels and swarm.service("web").spec == before
    assert len((await client.ask("GET", "/services", filters='{"label":["swarm.domain.a"]}')).json) == 1
    await update(swarm_domain_a=None, swarm_domain_c="c.test")
    assert swarm.routes("web") == ["b.test", "c.test"]
    assert await update(swarm_domain=None, swarm_domain_c=None) == {"team": "shop"}
    assert swarm.routes("web") == ["b.test"] and len(swarm.served.api.snapshot.revisions) == 1

    swarm.run("swarm update --proxy-access-log --acme-email ann@a.test")
    found = (await client.ask("GET", "/swarm")).json
    found["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"] = 9
    await client.ask("POST", "/swarm/update", found["Spec"], version=str(found["Version"]["Index"]))
    spec = swarm.served.api.snapshot.cluster.spec
    assert (spec.task_history_limit, spec.proxy.access_log, spec.acme.email) == (9, True, "ann@a.test")


def test_labels_become_routes_once_every_manager_knows_their_fields(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    as_new_field(monkeypatch, "swarm.v1.ServiceSpec.routes")
    spec = web(image="web")
    spec.labels["swarm.domain"] = "a.test"
    swarm.served.api.forwarder.level = lambda: OLDEST
    with pytest.raises(FailedPrecondition, match="routes cannot be used yet"):
        swarm.served.call("CreateService", control.CreateServiceRequest(spec=spec))
    swarm.served.api.forwarder.level = lambda: SUPPORTED
    swarm.served.call("CreateService", control.CreateServiceRequest(spec=spec))
    assert swarm.routes("web") == ["a.test"] and not swarm.service("web").spec.labels


def test_proxy_settings_are_checked_and_routes_without_a_proxy_are_a_problem(swarm: Swarm) -> None:
    def problems() -> list[str]:
        return [each.problem.partition(": ")[2] for each in proxy_findings(swarm.served.api.snapshot) if not each.name]

    assert "name them with --proxy-trusted" in swarm.run("swarm update --proxy-protocol", fails=True)
    assert "not an address or subnet" in swarm.run("swarm update --proxy-trusted lb", fails=True)
    assert "not an attribute of a node" in swarm.run("swarm update --proxy-constraint edge==1", fails=True)
    swarm.run("swarm update --proxy-protocol --proxy-trusted 10.0.0.1/32 --proxy-constraint node.labels.edge==1")
    assert swarm.served.api.snapshot.cluster.spec.proxy.trusted == ["10.0.0.1"] and not problems()
    assert "no node serves" in swarm.run("service create -d --domain a.test web")
    assert problems() == ["no node meets node.labels.edge==1"]
    swarm.run("swarm update --proxy-constraint-rm node.labels.edge==1")
    assert not problems()
    swarm.set_node(types.NODE_STATE_DOWN)
    assert problems() == ["all proxy nodes are down"]


async def test_dockers_rollback_restores_a_labels_route_with_its_newest_certificate(swarm: Swarm) -> None:
    swarm.run(f"secret create tls {swarm.file(certificate_pem('a.test'))}")
    swarm.run("service create -d --domain b.test --label swarm.domain=a.test,certificate=tls web")
    client = SwarmClient(swarm.served)

    async def update(spec: Any, **query: str) -> Any:
        version = str(swarm.service("web").meta.version)
        assert (await client.ask("POST", "/services/web/update", spec, version=version, **query)).status == 200
        return (await client.ask("GET", "/services/web")).json

    first = (await client.ask("GET", "/services/web")).json["Spec"]
    assert (await update(first | {"Labels": {}}))["PreviousSpec"]["Labels"] == first["Labels"]
    assert swarm.routes("web") == ["b.test"]
    swarm.run(f"secret update -d tls {swarm.file(certificate_pem('a.test'))}")
    assert (await update({}, rollback="previous"))["Spec"] == first
    used = {route.certificate.id for route in swarm.service("web").spec.routes}
    assert used == {"", swarm.served.api.snapshot.table(kinds.SECRET).by_name("tls").id}


async def test_the_client_that_creates_a_service_decides_its_defaults(swarm: Swarm) -> None:
    client = SwarmClient(swarm.served)
    swarm.run("swarm update --safe-updates")
    swarm.run("service create -d --name ours --domain a.test web")
    await client.ask(
        "POST", "/services/create", {"Name": "theirs", "TaskTemplate": {"ContainerSpec": {"Image": "web"}}}
    )
    for name, applied in (("ours", ("start-first", "rollback")), ("theirs", ("stop-first", "pause"))):
        found = (await client.ask("GET", f"/services/{name}", insertDefaults="true")).json
        found["Spec"]["TaskTemplate"]["ForceUpdate"] = 1
        await client.ask("POST", f"/services/{name}/update", found["Spec"], version=str(found["Version"]["Index"]))
        swarm.run(f"service update -d --env-add A=1 {name}")
        shown = (await client.ask("GET", f"/services/{name}", insertDefaults="true")).json["Spec"]["UpdateConfig"]
        assert (shown["Order"], shown["FailureAction"]) == applied
        stored = swarm.service(name).spec
        assert stored.task.force_update == 1 and not stored.update.ByteSize()
