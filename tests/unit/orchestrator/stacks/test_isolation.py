"""A clone has nothing that leads to its original or to the world."""

from ipaddress import IPv4Network

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument
from swarm.v1.stacks_pb2 import StackCopy
from swarm.v1.types_pb2 import Egress, Service

from orchestrator.cli.commands.stack.clones import tag_builds
from orchestrator.cli.commands.stack.files import stack_of_text
from orchestrator.core.queries.clones import clone_egress
from orchestrator.stacks.isolation import Confinement, isolated, own_name
from orchestrator.stacks.model import Build, CurrentObjects, Stack

FILES = """
name: {name}
services:
  web:
    image: nginx
    privileged: true
    pid: host
    cap_add: [NET_ADMIN, CHOWN]
    devices: [/dev/fuse]
    dns: [10.0.0.9]
    logging: {{driver: syslog}}
    labels: {{traefik.enable: "true"}}
    ports: ["8080:80"]
    x-domains: ["shop.test/{name},port=80", "*.shops.test,port=80", "{name}.shops.test,port=80", "{name}.test,port=80"]
    networks: [default, outer]
    environment: {{KEY: "secret://shared"}}
    configs: [site]
    volumes: [data:/1, named:/2, foreign:/3, nfs:/4, plugin:/5, /srv:/6, /var/run/docker.sock:/7:ro,
              /srv/files:/8:ro, /srv/site.conf:/9:ro]
  agent:
    image: nginx
    network_mode: host
  nightly:
    image: nginx
    deploy: {{mode: replicated-job, x-schedule: "@daily"}}
networks:
  default: {{ipam: {{config: [{{subnet: 10.9.0.0/24}}]}}}}
  outer: {{external: true}}
volumes:
  data: {{x-backups: {{to: /backups, secret: restic}}}}
  named: {{name: uploads}}
  foreign: {{external: true, name: blog_data}}
  nfs: {{driver_opts: {{type: nfs, o: addr=10.0.0.9, device: ":/x"}}}}
  plugin: {{driver: cloud}}
configs:
  site: {{name: site, content: hello}}
"""
CLONE = StackCopy(source="shop")
PRESENT = CurrentObjects(services=[Service(spec=spec) for spec in stack_of_text(FILES.format(name="shop")).services])


@pytest.mark.parametrize("written_for", ["shop", "pr"])
def test_a_clone_keeps_only_what_is_its_own(written_for: str) -> None:
    made, warnings = isolated(stack_of_text(FILES.format(name=written_for)), "pr", CLONE, PRESENT)
    services = {spec.name: spec for spec in made.services}
    assert sorted(services) == ["pr_agent", "pr_web"] and not made.volumes and not made.external
    assert {(each.name, each.internal, each.subnet) for each in made.networks} == {
        (name, True, "") for name in ("pr_default", "pr_ext_outer", "pr_ext_host")
    }
    web, container = services["pr_web"], services["pr_web"].task.container
    sources = "pr_data pr_ext_uploads pr_ext_blog_data pr_nfs pr_plugin pr_ext_srv"
    sources += " /var/run/docker.sock /srv/files /srv/site.conf"  # nodes mount only copies of these
    assert " ".join(mount.source for mount in sorted(container.mounts, key=lambda each: each.target)) == sources
    assert not any(mount.volume.spec.driver or mount.volume.spec.options for mount in container.mounts)
    assert [route.domain for route in web.routes] == ["pr.test"] * (written_for == "pr")
    assert not (web.ports or web.task.log.name or container.privileged or container.host_pid or container.devices)
    assert len(container.capabilities_add) == 1 and not container.dns.nameservers
    assert "traefik.enable" not in container.labels and "shop_web" in web.task.networks[0].aliases
    assert [(each.name, each.target) for each in container.configs] == [(made.configs[0].name, "site")]
    assert made.configs[0].name == "pr_ext_site" and [each.name for each in container.secret_variables] == ["shared"]
    assert "pr_nightly" in warnings[0] and "the host's path /srv" in " ".join(warnings)

    assert isolated(made, "pr", CLONE, PRESENT) == (made, [])
    assert not any(Confinement("pr", CLONE, PRESENT.services).apply(spec) for spec in made.services)


@given(st.text("shop_r-", max_size=12))
def test_each_name_becomes_one_of_the_clone(name: str) -> None:
    own = own_name("pr", "shop", name)
    assert own.startswith("pr_") and own_name("pr", "shop", own) == own


@pytest.mark.parametrize(
    ("destination", "expected"),
    [
        ("203.0.113.7", True),
        ("10.1.0.5:5432", True),
        ("10.1.0.5", False),
        ("10.2.0.5:5432", False),
        ("169.254.0.0/16", False),
        ("0.0.0.0/0", False),
    ],
)
def test_a_clone_reaches_no_more_than_its_team(destination: str, expected: bool) -> None:
    team = Egress(denied=["169.254.0.0/16"], closes_private=True, allowed=["10.1.0.0/16:5432"])
    egress = clone_egress(StackCopy(egress=[destination]), team)
    assert bool(egress.allowed) == expected
    assert [IPv4Network(each).prefixlen for each in egress.denied] == [0]


def test_a_preview_moves_no_tag_of_production() -> None:
    def images(stack: Stack) -> list[str]:
        return sorted(spec.task.container.image for spec in stack.services)

    def files() -> Stack:
        stack = stack_of_text(
            "name: pr\nservices: {a: {image: app}, b: {image: 'job:1'}, c: {image: 'job:2'}, d: {image: db}}"
        )
        stack.builds = [Build(image, ".", "", "", {}, "", False, ()) for image in ("app", "job:1", "job:2")]
        return stack

    tag_builds(built := files(), CurrentObjects())
    assert images(built) == sorted([*(build.image for build in built.builds), "db"])
    assert images(built) == ["app:pr", "db", "job-1:pr", "job-2:pr"]
    tag_builds(again := files(), CurrentObjects(services=[Service(spec=spec) for spec in built.services]), builds=False)
    assert images(again)[:2] == ["app:pr", "db"]


def test_a_service_takes_the_form_that_it_declares_for_clones() -> None:
    original = stack_of_text("""
name: shop
services:
  web:
    image: nginx
    environment: {A: "1", KEY: "secret://live", MAIL: "secret://mail"}
    pre_start: [{command: migrate}]
    deploy: {replicas: 3, x-autoscale: {max: 9, cpus: 1}}
    x-clone: {replicas: 1, environment: {KEY: "secret://test", MAIL: "off"}}
""")
    made, _ = isolated(original, "pr", CLONE, CurrentObjects())
    job, web = made.services
    assert web.mode.replicated.replicas == 1 and not web.HasField("autoscale")
    for container in (job.task.container, web.task.container):
        assert container.env == ["A=1", "KEY=secret://test", "MAIL=off"]
        assert [each.name for each in container.secret_variables] == ["test"]
    assert original.services[1].mode.replicated.replicas == 3
    assert isolated(made, "pr", CLONE, CurrentObjects()) == (made, [])


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ("x-clone: {replicas: -1}", "replicas"),
        ("x-clone: {replica: 1}", "replica"),
        ("x-clone: {replicas: 1}, deploy: {mode: global}", "is for replicated services"),
        ("x-clone: {environment: {'A B': c}}", "A B"),
    ],
)
def test_a_wrong_form_is_refused(keys: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        stack_of_text(f"name: shop\nservices: {{web: {{image: nginx, {keys}}}}}")


@pytest.mark.parametrize(("written", "args"), [("[]", []), ("restore all", ["restore", "all"])])
def test_an_empty_restore_command_differs_from_none(written: str, args: list[str]) -> None:
    (spec,) = stack_of_text(f"name: shop\nservices: {{db: {{image: db, x-clone: {{restore: {written}}}}}}}").services
    assert spec.clone.HasField("restore") and spec.clone.restore.args == args
