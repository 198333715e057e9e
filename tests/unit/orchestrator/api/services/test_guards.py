"""`basic-auth` and `allow` through the commands: what keeps them, and what users hear about their limits."""

from collections.abc import Sequence

import pytest
from swarm.basics.errors import AlreadyExists
from swarm.basics.names import STACK_LABEL
from swarm.rules.routing import route_ports
from swarm.specs.https.closed import is_closed
from swarm.specs.https.guards import guards_of
from swarm.specs.https.routes import show_route
from swarm.v1 import control_pb2 as control
from swarm.v1.routes_pb2 import Route

from orchestrator.core.queries.clone_guards import spec_with_effective_routes
from orchestrator.core.store import Update, copy_of, kinds
from tests.support.cli.routed_services import Swarm, reaper, swarm
from tests.support.docker_api.calls import SwarmClient
from tests.support.https.secrets import USERS

__all__ = ["reaper", "swarm"]

ADMIN = "a.test/admin,allow=192.0.2.1"
CLOSED = "a.test/admin,port=9,allow=192.0.2.1,maintenance=true"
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


@pytest.mark.parametrize(
    ("flags", "routes"),
    [
        ("--domain-add a.test/admin,rate=5", ["a.test", f"{ADMIN},rate=5"]),
        ("--domain-add a.test/admin,allow=192.0.2.2", ["a.test", "a.test/admin,allow=192.0.2.2"]),
        ("--domain-add a.test/admin,allow=", ["a.test", "a.test/admin"]),
        ("--domain-add a.test/admin,login=", ["a.test", ADMIN]),
        ("--domain-add a.test/admin/x", ["a.test", f"{ADMIN},sticky=true", "a.test/admin/x,allow=192.0.2.1"]),
        ("--domain-add a.test/admin,redirect=b.test,allow=", ["a.test", "a.test/admin,redirect=b.test"]),
        ("--domain a.test/admin", [ADMIN]),
        ("--domain a.test", ["a.test", CLOSED]),
        ("--domain-rm a.test/admin", ["a.test"]),
        ("--domain-rm a.test/admin --domain-add a.test/admin", ["a.test", "a.test/admin"]),
    ],
)
def test_a_guard_stays_until_a_flag_names_it(swarm: Swarm, flags: str, routes: list[str]) -> None:
    swarm.run(f"service create -d --domain a.test --domain {ADMIN},sticky web")
    assert "no longer guarded" not in said(swarm, f"service update -d {flags} web")
    assert swarm.routes("web") == routes


def test_the_options_of_a_guard_stay_and_go_with_it(swarm: Swarm) -> None:
    swarm.run(f"secret create staff {swarm.file(USERS)}")
    password, login = ",basic-auth=staff,strip-auth=true", ",login=@admins,allow-origin=https://b.test"
    swarm.run(f"service create -d --domain a.test,basic-auth=staff{login} web")
    for options, left in (
        (",strip-auth", password + login),
        ("", password + login),
        (",basic-auth=", login),
        (",login=", ""),
    ):
        swarm.run(f"service update -d --domain-add a.test{options} web")
        assert swarm.routes("web") == [f"a.test{left}"]


def test_nothing_removes_a_guard_by_the_way(swarm: Swarm) -> None:
    swarm.run(f"service create -d --domain {ADMIN} web")
    assert "add allow=" in swarm.run("service update -d --domain-add a.test/admin,redirect=b.test web", fails=True)
    assert "no such guard" in swarm.run("service create -d --domain b.test,basic-auth= next", fails=True)
    swarm.run("service update -d --label-add swarm.domain=a.test/admin,allow= web", fails=True)
    assert "keeps the guard allow of a.test/admin" in said(swarm, "service create -d --domain a.test/admin/x next")
    assert swarm.routes("next") == ["a.test/admin/x,allow=192.0.2.1"]


def test_a_label_states_a_whole_route(swarm: Swarm) -> None:
    swarm.run(f"service create -d --label swarm.domain={ADMIN} web")
    assert "no longer guarded by allow" in said(swarm, "service update -d --label-add swarm.domain=a.test/admin web")
    assert swarm.routes("web") == ["a.test/admin"]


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


@pytest.mark.parametrize(
    ("line", "left"),
    [
        ("service update -d --domain a.test,sticky web", ["a.test,sticky=true", CLOSED]),
        ("service update -d --domain-rm a.test/admin web", ["a.test"]),
        ("service update -d --domain-rm a.test/ web", []),
        ("service update -d --domain-add a.test/admin web", ["a.test", ADMIN]),
        (f"service create -d --domain {ADMIN} next", ["a.test"]),
        ("service create -d --label swarm.domain=a.test/admin next", ["a.test"]),
    ],
)
def test_a_removed_services_path_is_closed_until_it_is_named(swarm: Swarm, line: str, left: list[str]) -> None:
    swarm.run("service create -d --domain a.test web")
    swarm.run(f"service create -d --name admin --domain {ADMIN} web")
    assert "--domain-rm a.test/admin web" in said(swarm, "service rm admin")
    assert swarm.routes("web") == ["a.test", CLOSED]
    assert route_ports(swarm.service("web").spec) == [8080]  # tasks wait for these
    swarm.run(line)
    assert swarm.routes("web") == left


def test_a_rollback_takes_a_closed_path_back(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test web")
    swarm.run("service create -d --domain a.test/admin next")
    swarm.run("service update -d --env-add V=2 --domain b.test next")
    swarm.run(f"service create -d --name admin --domain {ADMIN} web")
    swarm.run("service rm admin")
    swarm.run("service rollback -d next")
    assert (swarm.routes("web"), swarm.routes("next")) == (["a.test"], [ADMIN])


async def test_a_closed_path_holds_no_secret_and_outlasts_dockers_updates(swarm: Swarm) -> None:
    swarm.run(f"secret create staff {swarm.file(USERS)}")
    swarm.run("service create -d --label swarm.domain=a.test web")
    swarm.run("service create -d --name admin --domain a.test/admin,basic-auth=staff web")
    client = SwarmClient(swarm.served)
    assert (await client.ask("DELETE", "/services/admin")).status == 200
    assert not list(kinds.keys_used_by_service(swarm.service("web").spec))
    spec = (await client.ask("GET", "/services/web")).json["Spec"] | {"Labels": {"swarm.domain": "a.test,sticky"}}
    version = str(swarm.service("web").meta.version)
    assert (await client.ask("POST", "/services/web/update", spec, version=version)).status == 200
    assert [is_closed(route) for route in swarm.service("web").spec.routes] == [False, True]


@pytest.mark.usefixtures("reaper")
def test_a_pruned_services_path_stays_closed_in_later_deployments(swarm: Swarm) -> None:
    swarm.run(f"stack deploy -d -c {swarm.file(APART)} s")
    for service, is_news in (("web", True), ("web", False), ("other", False)):
        files = swarm.file(f"services: {{{service}: {{image: web, x-domains: [a.test]}}}}")
        assert ("answers 503" in said(swarm, f"stack deploy -d --prune -c {files} s")) is is_news
        assert swarm.routes(f"s_{service}") == ["a.test", CLOSED]
    swarm.run(f"stack deploy -d --prune -c {swarm.file(APART)} s")
    assert (swarm.routes("s_web"), swarm.routes("s_admin")) == (["a.test"], [ADMIN])


@pytest.mark.parametrize(
    ("production", "preview", "served"),
    [
        (["a.test", ADMIN], ["pr.test", ADMIN], ["pr.test", "pr.test/admin,allow=192.0.2.1"]),
        (["a.test", ADMIN], ["pr.test,login=@admins"], ["pr.test,login=@admins"]),
        (["a.test", "b.test,login=@admins"], ["pr.test"], ["pr.test"]),
        (["a.test", "b.test,login=@admins"], ["c.test", "d.test"], ["c.test,login=@admins", "d.test,login=@admins"]),
        (["a.test,login=@admins", "a.test/pub"], ["pr.test"], ["pr.test,login=@admins", "pr.test/pub"]),
        (["a.test", "b.test,port=2,login=@admins"], ["pr.test,port=2"], ["pr.test,port=2,login=@admins"]),
        (
            ["a.test/x,strip-path", "a.test/x/y,login=@admins"],
            ["pr.test"],
            ["pr.test", "pr.test/x/y,login=@admins", "pr.test/y,login=@admins"],
        ),
        ([ADMIN], ["pr.test"], ["pr.test,allow=192.0.2.1"]),
    ],
)
def test_a_clone_guards_what_production_guards(
    swarm: Swarm, production: list[str], preview: list[str], served: list[str]
) -> None:
    for routes, arguments in ((production, "s"), (preview, "--data-from s pr")):
        files = swarm.file(f"services: {{web: {{image: web, x-domains: {routes}}}}}")
        assert "everybody" not in said(swarm, f"stack deploy -d -c {files} {arguments}")

    def routes_of_clone() -> Sequence[Route]:
        return spec_with_effective_routes(swarm.served.api.snapshot, swarm.service("pr_web").spec).routes

    assert list(map(show_route, routes_of_clone())) == served
    guarded = [bool(guards_of(route)) for route in routes_of_clone()]
    swarm.run("service rm s_web")
    assert [bool(guards_of(route)) for route in routes_of_clone()] == guarded


def test_a_clone_that_leaves_out_a_guard_of_production_hears_of_no_loss(swarm: Swarm) -> None:
    for arguments in ("s", "--data-from s pr"):
        files = swarm.file(TOGETHER if arguments == "s" else TOGETHER.replace("a.test", "pr.test"))
        swarm.run(f"stack deploy -d -c {files} {arguments}")
    unguarded = TOGETHER.replace(",allow=192.0.2.1", "")
    files = swarm.file(unguarded.replace("a.test", "pr.test"))
    assert "no longer guarded" not in said(swarm, f"stack deploy -d -c {files} --data-from s pr")
    assert "no longer guarded" in said(swarm, f"stack deploy -d -c {swarm.file(unguarded)} s")


@pytest.mark.usefixtures("reaper")
def test_a_closed_path_is_no_maintenance_and_no_manual_change(swarm: Swarm) -> None:
    deploy = f"stack deploy -d -c {swarm.file(APART)} s"
    swarm.run(deploy)
    swarm.run("service rm s_admin")
    status = swarm.run("status", fails=True)
    assert "answers 503 at a.test/admin" in status and "maintenance" not in status
    assert "swarmctl service update --domain-rm a.test/admin s_web" in status
    assert "port=9" not in said(swarm, deploy)


def test_a_guarded_route_that_outlasts_its_update_follows_the_port_back(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test,port=1 web")
    swarm.run(f"service update -d --image next --domain a.test,port=2 --domain {ADMIN},port=2 web")
    swarm.run("service rollback -d web")
    assert [route.port for route in swarm.service("web").spec.routes] == [1, 1]


@pytest.mark.usefixtures("reaper")
@pytest.mark.slow
def test_a_stacks_removal_says_which_paths_it_closes(swarm: Swarm) -> None:
    swarm.run(f"stack deploy -d -c {swarm.file(APART)} s")
    assert "503" not in said(swarm, "stack rm s")
    swarm.run("service create -d --domain a.test web")
    swarm.run(f"stack deploy -d -c {swarm.file(TOGETHER.replace('[a.test, ', '['))} s")
    assert "--domain-rm a.test/admin web" in said(swarm, "stack rm s")


@pytest.mark.parametrize("taken_by", [ADMIN, "a.test/admin"])
async def test_a_guarded_path_is_closed_while_docker_moves_it_in_a_stack(swarm: Swarm, taken_by: str) -> None:
    client, in_stack = SwarmClient(swarm.served), {STACK_LABEL: "s"}

    async def deploy(name: str, *routes: str) -> str:
        labels = {f"swarm.domain.{number}": route for number, route in enumerate(routes)}
        spec = (await client.ask("GET", f"/services/{name}")).json["Spec"] | {"Labels": in_stack | labels}
        version = str(swarm.service(name).meta.version)
        return str((await client.ask("POST", f"/services/{name}/update", spec, version=version)).json["Warnings"])

    for name in ("s_web", "s_admin"):
        swarm.run(f"service create -d --name {name} web")
    await deploy("s_web", "a.test", ADMIN)
    warnings = await deploy("s_web", "a.test")
    assert "--domain-rm a.test/admin s_web" in warnings and "no longer guarded" not in warnings
    assert swarm.routes("s_web") == ["a.test", CLOSED]
    await deploy("s_admin", taken_by)
    assert (swarm.routes("s_web"), swarm.routes("s_admin")) == (["a.test"], [taken_by])


@pytest.mark.usefixtures("reaper")
@pytest.mark.parametrize(
    ("kind", "use"), [("secret", "secrets: [it]"), ("config", "configs: [it]"), ("network", "networks: [it]")]
)
@pytest.mark.slow
def test_a_stack_stays_whole_while_another_uses_one_of_its_objects(swarm: Swarm, kind: str, use: str) -> None:
    own = "" if kind == "network" else f"file: {swarm.file(USERS)}"
    for stack, declared in (("s", own), ("t", "external: true, name: s_it")):
        files = swarm.file(f"{{services: {{web: {{image: web, {use}}}}}, {kind}s: {{it: {{{declared}}}}}}}")
        swarm.run(f"stack deploy -d -c {files} {stack}")
    before = swarm.served.api.snapshot
    assert f'{kind} "s_it" is used by service "t_web"' in swarm.run("stack rm s", fails=True)
    assert not swarm.service("s_web").removing and len(swarm.served.api.snapshot.releases) == len(before.releases)
    assert f"Removing {kind} s_it" in swarm.run("stack rm s t")
