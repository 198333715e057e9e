"""`basic-auth` and `allow` through the commands: what keeps them, and what users hear about their limits."""

# ruff: noqa: F811  the fixture is imported

from __future__ import annotations

import pytest
from swarm.basics.errors import AlreadyExists
from swarm.v1 import control_pb2 as control

from orchestrator.core.store import Update, copy_of
from tests.support.https.secrets import USERS
from tests.unit.orchestrator.api.services.test_routes import Swarm, swarm  # noqa: F401
from tests.unit.orchestrator.docker_api.support import SwarmClient

ADMIN = "a.test/admin,allow=192.0.2.1"
TOGETHER = f"services: {{web: {{image: web, x-domains: [a.test, '{ADMIN}']}}}}"
APART = f"services: {{web: {{image: web, x-domains: [a.test]}}, admin: {{image: web, x-domains: ['{ADMIN}']}}}}"


def said(swarm: Swarm, line: str) -> str:
    return " ".join(swarm.run(line).split())


def test_a_rollback_restores_the_port_and_keeps_the_guard(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test,port=1 web")
    swarm.run("service update -d --image next --domain a.test,port=2,allow=192.0.2.1 web")
    assert "keeps the guards of a.test" in said(swarm, "service rollback -d web")
    assert swarm.routes("web") == ["a.test,port=1,allow=192.0.2.1"]
    swarm.run("service rollback -d --to 2 web")
    assert swarm.routes("web") == ["a.test,port=2,allow=192.0.2.1"]


def test_a_removed_route_returns_with_its_last_guard_and_the_newest_users(swarm: Swarm) -> None:
    swarm.run(f"secret create staff {swarm.file(USERS)}")
    swarm.run("service create -d --domain a.test web")
    swarm.run("service update -d --env-add V=2 --domain a.test,basic-auth=staff web")
    old = swarm.service("web").spec.routes[0].basic_auth.id
    swarm.run("service update -d --env-add V=3 --domain b.test web")
    swarm.run(f"secret update -d staff {swarm.file(USERS.replace(b'ann', b'bob'))}")
    swarm.run("service rollback -d --to 1 web")
    assert swarm.routes("web") == ["a.test,basic-auth=staff"]
    assert swarm.service("web").spec.routes[0].basic_auth.id != old


@pytest.mark.parametrize(("label", "others"), [("a.test,allow=192.0.2.1", []), (ADMIN, ["a.test"])])
async def test_dockers_rollback_keeps_the_guard_of_a_label(swarm: Swarm, label: str, others: list[str]) -> None:
    swarm.run("service create -d --label swarm.domain=a.test web")
    swarm.run(f"service update -d --image next --label-add swarm.domain={label} web")
    client, version = SwarmClient(swarm.served), str(swarm.service("web").meta.version)
    assert (await client.ask("POST", "/services/web/update", {}, version=version, rollback="previous")).status == 200
    assert sorted((await client.ask("GET", "/services/web")).json["Spec"]["Labels"].values()) == [*others, label]


def test_a_guarded_route_moves_inside_its_stack_only(swarm: Swarm) -> None:
    for text, owner in ((TOGETHER, "s_web"), (APART, "s_admin"), (TOGETHER, "s_web"), (APART, "s_admin")):
        arguments = f"-c {swarm.file(text)} s"
        if text == TOGETHER:
            arguments = f"-c {swarm.file(text.replace('{web:', '{admin: {image: web}, web:'))} s"
        printed = said(swarm, f"stack deploy -d {arguments}")
        assert "Warning" not in printed and f"Service {owner} has the address" in printed
        assert ADMIN in swarm.routes(owner) and swarm.run(f"stack diff {arguments}") == "No difference\n"
    request = control.CreateServiceRequest(spec=swarm.service("s_admin").spec, take_routes=True)
    request.spec.name = "other"
    request.spec.labels.clear()
    with pytest.raises(AlreadyExists):
        swarm.served.call("CreateService", request)


@pytest.mark.parametrize("flag", ["--domain-rm a.test/admin", "--domain-add a.test/admin,sticky"])
def test_an_update_says_which_guard_it_removes(swarm: Swarm, flag: str) -> None:
    swarm.run(f"service create -d --domain a.test --domain {ADMIN} web")
    for more in ("--dry-run", "-d"):
        assert "a.test/admin is no longer guarded by allow" in said(swarm, f"service update {more} {flag} web")


def test_a_guard_on_the_default_network_gets_one_warning(swarm: Swarm) -> None:
    warning = 'the network "default"'
    assert warning not in said(swarm, "service create -d --name open --domain a.test web")
    assert warning in said(swarm, f"service create -d --domain {ADMIN} web")
    assert warning not in said(swarm, "service update -d --env-add A=1 web")
    swarm.run("network create web")
    assert warning not in said(swarm, "service update -d --network-add web web")
    assert warning in said(swarm, "service rollback -d web")


def test_subnets_that_contain_containers_get_a_warning(swarm: Swarm) -> None:
    node = copy_of(swarm.served.api.snapshot.nodes["m1"])
    node.description.address = "198.51.100.7"
    swarm.served.commit([Update(node)])
    assert "containers" not in said(swarm, f"service create -d --domain {ADMIN},allow=2001:db8::/32 web")
    assert "allow=10.0.0.0/8 contains" in said(swarm, "service update -d --domain a.test,allow=10.0.0.0/8 web")
    assert "the address of node" in said(swarm, "service update -d --domain a.test,allow=198.51.100.0/24 web")
    assert "can claim any" in said(swarm, "swarm update --proxy-trusted 198.51.100.0/24")
    assert "Warning" not in said(swarm, "swarm update --proxy-trusted 203.0.113.0/24")
    assert "can claim any" in said(swarm, "service create -d --name other --domain b.test,allow=192.0.2.1 web")


def test_removing_a_service_warns_if_that_opens_its_path(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test web")
    swarm.run(f"service create -d --name admin --domain {ADMIN} web")
    assert "a.test/admin is no longer guarded by allow" in said(swarm, "service rm admin")


def test_a_guarded_route_that_outlasts_its_update_follows_the_port_back(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test,port=1 web")
    swarm.run(f"service update -d --image next --domain a.test,port=2 --domain {ADMIN},port=2 web")
    swarm.run("service rollback -d web")
    assert [route.port for route in swarm.service("web").spec.routes] == [1, 1]
