"""Administrators and members use the command line against the real API."""

from contextlib import closing
from functools import partial

import pytest
from swarm.identity.peers import Peer, Role
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.users_pb2 import IdentityProvider, Rights

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.usage import read_history
from orchestrator.core.store import Create, Update, copy_of, kinds
from orchestrator.core.teams.visibility import is_hidden_from
from orchestrator.features.delivery.releases.progression import advance
from tests.support.cli.teams import Swarm, swarm
from tests.support.managers.api import DIGEST
from tests.support.members import with_rights
from tests.support.stacks.manifests import manifests

__all__ = ["swarm"]

pytestmark = pytest.mark.slow
BIND = "type=bind,src=/srv,dst=/srv"


def test_no_team_gets_the_name_of_an_image_that_others_pull(swarm: Swarm) -> None:
    images = {"charts": "grafana/grafana:12", "cache": "redis", "prom_own": "prom/a", "vault": "docker.io/acme/vault"}
    for name, image in images.items():
        swarm.run("admin", f"service create --detach --name {name} {image}")
    for line in ("create grafana", "create ops --prefix grafana", "update shop --prefix-add grafana"):
        refusal = swarm.refused("admin", f"team {line}")
        assert '"grafana/grafana", so its members could replace the image of service "charts"' in refusal
    for name in ("redis", "prom", "acme"):
        swarm.run("admin", f"team create {name}")

    swarm.run("admin", "service create --detach --name later acme/vault")
    swarm.run("admin", "team update acme --prefix-add other")


def test_teams_are_created_changed_and_removed(swarm: Swarm) -> None:
    swarm.run("admin", "team update shop --prefix-add cart --quota-memory 1g --allow-add cap-add=NET_ADMIN")
    shown = swarm.run("eve", "team inspect --pretty shop")
    assert all(each in shown for each in ("shop.test", "shop, cart", "8000-8009", "1GiB memory", "cap-add=NET_ADMIN"))
    assert "blog" not in swarm.run("ann", "team ls")
    assert "needs an administrator" in swarm.refused("ann", "team update shop --allow-add bind-mount")
    for line, problem in {
        "create shop-eu": 'share the name shop-eu with team "shop"',
        "update blog --domain-add test": "share the domain shop.test",
        "update blog --port-add 7000-8000": "share the port 8000",
        "create swarm": "the swarm itself uses",
        "create anonymous": "the swarm itself uses",
        "create Shop": "is not valid",
        "create x --prefix default": "the swarm itself uses",
        "create x --port 9-1": "is not a port",
        "create x --repository acme/app": "is not a repository",
        "create x --repository ghcr.io/app:1": "is not a repository",
        "create x --allow root": "use one of bind-mount",
        "create x --allow host-network=no": "without a value",
        "update shop --allow-rm cap-add": "has no entry",
        "update shop --allow-add egress=db.internal": "is not a destination",
        "update shop --deny-add ::1": "is not an IPv4 address",
        "update shop --constraint-add worker": "KEY==VALUE",
        "update shop --limit-volume-size 10": "at least 1MiB",
    }.items():
        assert problem in swarm.refused("admin", f"team {line}")
    swarm.run("admin", "team update shop --quota-memory 0 --quota-cpu 0 --port-rm 8000-8009")
    swarm.run("admin", "team rm blog")
    assert swarm.run("admin", "team ls --format {{.Name}}") == "shop"


def test_the_command_in_each_refusal_allows_the_setting(swarm: Swarm) -> None:
    settings = (
        f"--mount {BIND},readonly", f"--mount {BIND}", "--cap-add net_raw", "--network host", "--network default",
        "--device /dev/fuse", "--sysctl net.ipv4.ip_forward=1", "--ulimit rtprio=9", "--oom-score-adj=-9",
        "--log-driver journald", "--generic-resource gpu=1", "--publish 81:80", "--publish 80", "--domain b.test,port=80",
        "--mount src=shop-a,dst=/a,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv",
    )  # fmt: skip
    lines = [f"service create -d --name shop-{number} {each} nginx" for number, each in enumerate(settings)]
    lines += ["service create -d --name shop-x blog/app", "network create -d overlay --subnet 10.200.0.0/24 shop-net"]
    for line in lines:
        swarm.run("admin", swarm.refused("ann", line).partition("an administrator can allow it: swarmctl ")[2])
        swarm.run("ann", line)


@pytest.mark.parametrize("kind", ["NVIDIA-GPU", "nvidia-gpu"])
def test_docker_swarms_name_for_gpus_needs_the_right_to_the_device(swarm: Swarm, kind: str) -> None:
    line = f"service create -d --name shop-train --generic-resource {kind}=1 nginx"
    swarm.run("admin", f"team update shop --allow-add generic-resource={kind}")
    advice = swarm.refused("ann", line).partition("an administrator can allow it: swarmctl ")[2]
    assert "device=nvidia.com/gpu" in advice
    swarm.run("admin", advice)
    swarm.run("ann", line)


def test_a_service_names_only_things_of_its_team(swarm: Swarm) -> None:
    secret_id = swarm.run("bob", f"secret create blog-key {__file__}")
    network_id = swarm.run("bob", "network create -d overlay blog-net")
    swarm.run("admin", "service create -d --name other --domain admin.shop.test,port=80 nginx")
    swarm.run(
        "ann",
        "service create -d --name shop-web --cap-drop all --cap-add chown --mount src={{.Service.Name}},dst=/d nginx",
    )
    assert "shop-default" in swarm.run("ann", "service inspect --pretty shop-web")
    for flags in (
        "--secret blog-key", f"--secret {secret_id}", f"--network {network_id}", "--env A=secret://blog-key",
        "--mount src=blog-data,dst=/d", "--mount src=shop{{.Service.Labels.x}},dst=/d", "--network container:blog-web",
        "--label com.docker.stack.namespace=blog", "--label swarm.domain=blog.test,port=80", "--depends-on other",
        "--domain shop.test,port=80,basic-auth=blog-key", "--domain admin.shop.test/x,port=80",
    ):  # fmt: skip
        refusal = swarm.refused("ann", f"service create -d --name shop-x {flags} nginx")
        assert "does not own" in refusal or "outside the team" in refusal, flags
    assert "begin its name with shop-" in swarm.refused("ann", "service create -d --name shopping nginx")
    assert '"default"' in swarm.refused("ann", "service update -d --network-rm shop-default shop-web")


def test_a_member_does_not_get_the_privileges_that_an_administrator_gave_a_service(swarm: Swarm) -> None:
    swarm.run("admin", f"service create -d --name shop-web --network shop-default --mount {BIND} nginx")
    for line in ("update -d --args sh shop-web", "update -d --canary 1 --args sh shop-web", "run shop-web sh"):
        assert "bind-mount=/srv" in swarm.refused("ann", f"service {line}")
    swarm.run("ann", "service update -d --mount-rm /srv shop-web")
    assert "bind-mount=/srv" in swarm.refused("ann", "service rollback -d --to 1 shop-web")
    swarm.run("admin", "service rollback -d --to 1 shop-web")
    swarm.run("ann", "service stop -d shop-web")


def test_a_shared_mount_needs_its_own_allowance(swarm: Swarm) -> None:
    swarm.run("admin", "team update shop --allow-add bind-mount=/srv")
    swarm.run("ann", f"service create -d --name shop-a --mount {BIND},bind-propagation=rslave nginx")
    assert "bind /srv on /srv rslave" in swarm.run("ann", "service inspect --pretty shop-a")
    create = f"service create -d --name shop-b --mount {BIND},bind-propagation=shared nginx"
    for line in (create, swarm.deploy("volumes: ['/srv:/srv:rshared']")):
        assert "--allow-add bind-mount=/srv:rshared shop" in swarm.refused("ann", line)
    swarm.run("admin", "team update shop --allow-add bind-mount=/srv:rshared")
    swarm.run("ann", create)


def test_releases_have_the_rights_of_the_team(swarm: Swarm) -> None:
    privileged = "volumes: ['/srv:/srv'], deploy: {replicas: 0}"
    assert "bind-mount=/srv" in swarm.refused("ann", swarm.deploy(privileged))
    assert "blog_db" in swarm.refused("ann", swarm.deploy("volumes: ['db:/d']", "volumes: {db: {name: blog_db}}"))
    swarm.run("admin", swarm.deploy(privileged))
    swarm.run("ann", swarm.deploy("deploy: {replicas: 0}"))
    assert "bind-mount=/srv" in swarm.refused("ann", "stack rollback --detach --to 1 shop")

    # A right is withdrawn before the leader takes the step.
    api = swarm.served.api
    first, last = api.snapshot.releases.of_stack("shop")
    pending = copy_of(last)
    pending.contents.CopyFrom(first.contents)
    pending.state = stacks.RELEASE_STATE_PENDING
    state = api.snapshot.with_changes([Update(pending)])
    while commits := advance(state, state.releases[last.id], api.clock.wall(), ids=api.ids).commits:
        state = state.with_changes(change for changes in commits for change in changes)
    assert "bind-mount=/srv" in state.releases[last.id].error
    assert not state.services.by_name("shop_web").spec.task.container.mounts


def test_a_stack_uses_a_shared_network_and_a_volume_that_was_declared_for_it(swarm: Swarm) -> None:
    swarm.run("admin", "network create -d overlay mail")
    swarm.run("admin", "team update --network-add mail shop")
    swarm.run("admin", "volume create -o type=none -o o=bind -o device=/srv shop-files")
    external = "networks: {mail: {external: true}}\nvolumes: {shop-files: {external: true}}"
    swarm.run("ann", swarm.deploy("networks: [mail], volumes: ['shop-files:/d']", external))
    assert "belongs to no team" in swarm.refused("ann", "network rm mail")


def test_a_registry_cannot_pin_the_image_of_another_team(swarm: Swarm) -> None:
    swarm.served.commit([Create(types.Image(id=DIGEST, names=[types.ImageName(name="blog/web:latest")]))])
    assert "belongs to others" in swarm.refused("ann", "service create -d --name shop-web registry.test/web")


def test_the_id_of_another_service_is_hidden_but_a_typo_is_not(swarm: Swarm) -> None:
    id_ = swarm.run("admin", "service create -d --name billing --domain pay.test,port=80 nginx").split()[0]
    own = swarm.run("ann", "service create -d --name shop-web nginx").split()[0]
    is_hidden = partial(is_hidden_from, swarm.served.api.snapshot, with_rights(Peer("ann", Role.USER, "c")))
    assert all(map(is_hidden, ("billing", "billing.1", "pay.test", id_, id_[:12], "blog_removed")))
    assert not any(map(is_hidden, ("", "biling", "shop-wbe", own, id_[0])))


def test_quotas_refuse_only_growth(swarm: Swarm) -> None:
    limited = "deploy: {replicas: %d, resources: {limits: {memory: 64m}}}"
    swarm.run("admin", "team update shop --quota-replicas 4 --quota-memory 192m")
    assert "needs a limit" in swarm.refused("ann", swarm.deploy())
    assert "--quota-replicas 5" in swarm.refused("ann", swarm.deploy(limited % 5))
    assert not swarm.served.api.snapshot.releases
    swarm.run("ann", swarm.deploy(limited % 3))
    for line in ("scale -d shop_web=4", "update -d --canary 1 --args x shop_web", "run shop_web sh"):
        assert "--quota-memory 256MiB" in swarm.refused("ann", f"service {line}")
    swarm.run("admin", "team update shop --quota-memory 64MiB")
    swarm.run("ann", "service update -d --args x shop_web")
    swarm.run("ann", "service scale -d shop_web=2")


def test_a_quota_counts_the_maximum_of_autoscaling_also_for_sidecars(swarm: Swarm) -> None:
    swarm.run("admin", "team update shop --quota-replicas 6")
    web = "deploy: {x-autoscale: {max: %d, cpus: 1}}}, log: {image: nginx, network_mode: 'service:web'"
    assert "--quota-replicas 8" in swarm.refused("ann", swarm.deploy(web % 4))
    swarm.run("ann", swarm.deploy(web % 3))
    assert "--quota-replicas 8" in swarm.refused("ann", "service update -d --autoscale-max 4 shop_web")
    assert "exceed its maximum of 3" in swarm.refused("ann", "service scale -d shop_web=4")
    assert "let shop_web autoscale" in swarm.refused("ann", "service update -d --autoscale-max 2 shop_log")


def test_a_running_workload_autoscales_only_after_a_user_asks(swarm: Swarm) -> None:
    file = swarm.directory / "shop.yaml"
    deploy = f"stack deploy --detach -c {file} shop"
    for text in (manifests(target="another"), manifests()):
        file.write_text(text)
        swarm.run("ann", deploy)
        assert "auto" not in swarm.run("ann", "service ls")
    swarm.run("ann", "service update -d --autoscale-max 5 --autoscale-cpu 0.4 shop_o")
    swarm.run("ann", deploy)
    assert "0/4 (auto 2-4)" in swarm.run("ann", "service ls")


def test_a_quota_refuses_a_stack_before_its_build(swarm: Swarm) -> None:
    swarm.run("admin", "team update shop --quota-memory 1g")
    (swarm.directory / "Dockerfile").write_text("FROM scratch\n")
    (file := swarm.directory / "compose.yaml").write_text("services: {web: {build: .}}")
    refusal = swarm.refused("ann", f"stack deploy -c {file} shop")
    assert "needs a limit" in refusal and "Building" not in refusal


def test_refusals_come_at_once_and_name_no_methods(swarm: Swarm) -> None:
    assert "not found" in swarm.refused("ann", "network inspect shop-typo")
    for user, line in (("ann", "user ls"), ("ann", "swarm join-token worker"), ("viewer", "secret rm x")):
        assert "(" not in swarm.refused(user, line)
    assert "ACCESS LAST LOGIN" in swarm.run("admin", "user ls")


def test_one_refusal_names_the_stack_the_domain_and_the_image(swarm: Swarm) -> None:
    (swarm.directory / "Dockerfile").write_text("FROM scratch\n")
    line = swarm.deploy("build: ., x-domains: ['app.test,port=80'], volumes: ['rows:/rows']", "volumes: {rows: }")
    refusal = swarm.refused("ann", line.removesuffix("shop") + "django")
    assert "for 3 reasons" in refusal
    assert all(each in refusal for each in ('stack "django"', "use shop.test, or a subdomain", 'image name "nginx"'))
    assert refusal.endswith("some of it: swarmctl team update --domain-add app.test shop")


@pytest.mark.parametrize("is_stack", [True, False])
def test_one_refusal_names_rights_limits_and_quotas_and_its_advice_works(swarm: Swarm, is_stack: bool) -> None:
    swarm.run("admin", "team update shop --quota-replicas 2 --limit-pids 100")
    line = "service create -d --name shop-web --publish 9500:80 --replicas 3 --limit-pids 200 nginx"
    if is_stack:
        line = swarm.deploy("ports: ['9500:80'], deploy: {replicas: 3, resources: {limits: {pids: 200}}}")
    refusal = swarm.refused("ann", line)
    assert "for 3 reasons" in refusal
    advice = refusal.rpartition("swarmctl ")[2]
    assert advice == "team update --port-add 9500 --limit-pids 200 --quota-replicas 3 shop"
    swarm.run("admin", advice)
    swarm.run("ann", line)


def test_a_refusal_shows_no_numbers_of_a_service_that_the_member_cannot_see(swarm: Swarm) -> None:
    swarm.run("admin", "team update shop --quota-replicas 2")
    swarm.run("admin", "service create -d --name other_web --replicas 4 nginx")
    line = swarm.deploy("deploy: {replicas: 7}").removesuffix("shop") + "other"
    assert "the team would need 7" in swarm.refused("ann", line)


def test_a_refusal_advises_no_command_that_would_fail(swarm: Swarm) -> None:
    swarm.run("admin", "team update blog --port-add 9000 --domain-add blog.test")
    swarm.run("admin", "service create -d --name other --publish 9001:80 --domain other.test,port=80 nginx")
    for flags, own_way in {
        "--publish 80:3000": "use --domain shop.test,port=3000",
        "--publish 9000:80": "one of its ports (8000-8009)",
        "--publish 9001:80": "one of its ports",
        "--domain www.blog.test,port=80": "use shop.test",
        "--domain other.test,port=80": "use shop.test",
        "--network swarm-monitoring": "such as shop-default",
    }.items():
        refusal = swarm.refused("ann", f"service create -d --name shop-x {flags} nginx")
        assert own_way in refusal and "team update" not in refusal, refusal
    assert "x-domains: ['shop.test,port=80']" in swarm.refused("ann", swarm.deploy("ports: ['80:80']"))


def test_a_refusal_says_what_gives_root(swarm: Swarm) -> None:
    for source, is_root in {"/var/run/docker.sock:/s:ro": True, "/etc:/e": True, "/etc/localtime:/l:ro": False}.items():
        refusal = swarm.refused("ann", swarm.deploy(f"volumes: ['{source}']"))
        assert ("root on the hosts" in refusal) == is_root and "use a volume or a config, or an" in refusal


def test_no_spelling_of_a_path_hides_that_it_gives_root(swarm: Swarm) -> None:
    for flag in (
        "--mount type=bind,source=//run/docker.sock,target=/s,readonly",
        "--mount type=bind,source=/srv/../etc,target=/e",
        "--label dir=shop --mount type=bind,source=/srv/{{.Service.Labels.dir}},target=/d",
        "--device /dev/./sda:/dev/disk",
    ):
        assert "root on the hosts" in swarm.refused("ann", f"service create -d --name shop-x {flag} nginx"), flag


def test_an_allowance_takes_no_value_that_would_have_no_effect(swarm: Swarm) -> None:
    for setting in ("privileged", "host-pid", "host-ipc"):
        assert "without a value" in swarm.refused("admin", f"team update shop --allow-add {setting}=true")


def test_limits_refuse_what_asks_for_more_and_their_advice_works(swarm: Swarm) -> None:
    lines = [
        "service create -d --name shop-a --limit-pids 5000 nginx",
        "service create -d --name shop-b --log-opt max-size=123457k --log-opt max-file=11 nginx",
        f"secret create shop-key {__file__}",
    ]
    swarm.run("admin", "swarm update --team-limits")
    swarm.run("admin", "team update shop --quota-secrets 1k")
    for line in lines:
        swarm.run("admin", swarm.refused("ann", line).partition("an administrator can allow it: swarmctl ")[2])
        swarm.run("ann", line)
    swarm.run("admin", "team update shop --limit-pids 100 --quota-secrets 1k")
    swarm.run("ann", "service update -d --args x shop-a")
    (smaller := swarm.directory / "key").write_text("x" * 2000)
    swarm.run("ann", f"secret update shop-key {smaller}")


def test_members_see_the_use_of_their_own_quotas(swarm: Swarm) -> None:
    swarm.run("admin", "swarm update --team-limits")
    swarm.run("admin", "team update shop --quota-replicas 5 --limit-pids 0 --allow-add egress=10.1.2.3:5432")
    swarm.run("ann", "service create -d --name shop-web --replicas 2 nginx")
    (file := swarm.directory / "key").write_text("sesame")
    swarm.run("ann", f"secret create shop-key {file}")
    shown = swarm.run("eve", "team usage")
    rows = ("replicas 2 5", "configs 6B 64MiB", "processes of a task none", "build step 4GiB", ":5432 allowed")
    assert all(row in shown for row in rows) and "blog" not in shown, shown
    assert "not found" in swarm.refused("ann", "team usage blog")
    assert "blog" in swarm.run("admin", "team usage")
    swarm.run("admin", "team update shop --allow-add egress --deny-add 10.9.0.0/16")
    assert "private networks open shop egress to 10.9.0.0/16 denied" in swarm.run("eve", "team usage")


def test_a_viewer_cannot_begin_to_forward_a_port(swarm: Swarm) -> None:
    assert "may view and not deploy" in swarm.refused("eve", "port-forward shop_web :80")
    assert "is a viewer" in swarm.refused("viewer", "port-forward shop_web :80")


def test_a_member_gets_no_history_of_a_node(swarm: Swarm) -> None:
    with closing(Session(Target(host=swarm.host, tls=str(swarm.directory / "ann")).find())) as session:
        assert "ask an administrator" in read_history(session, node="m1").missing[0]


def test_the_advice_frees_a_team_of_its_groups_and_keeps_their_other_rights(swarm: Swarm) -> None:
    shop, blog = {"team": "shop", "deploy": True}, {"team": "blog"}
    groups = {
        "cn=web devs": Rights(teams=[blog, shop]),
        "ops": Rights(admin=True, teams=[shop]),
        "x": Rights(teams=[shop]),
    }
    spec = {"name": "corp", "issuer": "https://login.test", "client_id": "swarm", "groups": groups}
    swarm.served.commit([Create(IdentityProvider(id="p1", spec=spec))])
    said = swarm.refused("admin", "team rm shop")
    swarm.run("admin", said.split("`")[1].removeprefix("swarmctl "))
    swarm.run("admin", "team rm shop")
    left = swarm.served.api.snapshot.table(kinds.PROVIDER)["p1"].spec.groups
    assert dict(left) == {"cn=web devs": Rights(teams=[blog]), "ops": Rights(admin=True)}


def test_a_team_must_own_every_port_of_a_range(swarm: Swarm) -> None:
    line = "service create -d --name shop-relay --publish 8000-9999:8000-9999/udp nginx"
    advice = swarm.refused("ann", line).rpartition("swarmctl ")[2]
    assert advice == "team update --port-add 8010-9999 shop"
    swarm.run("admin", advice)
    swarm.run("ann", line)
