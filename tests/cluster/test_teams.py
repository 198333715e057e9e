"""Members of two teams build and deploy from their own machines."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.https.site import Site
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.projects import project
from tests.support.labs.teams import member_of
from tests.support.waiting import eventually

COMPOSE = """
x-quick: &quick {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
services:
  web:
    build: .
    x-domains: ['shop.test,port=80']
    depends_on: [db]
    deploy: *quick
  db:
    image: base
    command: [/bin/busybox, sh, -c, '/bin/busybox tee /rows/key < /run/secrets/key; /bin/busybox sleep 1d']
    stop_signal: SIGKILL
    volumes: ['rows:/rows']
    secrets: [key]
    deploy: *quick
secrets: {key: {file: key}}
volumes: {rows: }
"""
NET_RAW = 1 << 13


@pytest.fixture(scope="module")
def swarm() -> Iterator[TestLab]:
    with temporary_lab(1, 0, with_registry=False) as lab:
        isolate(lab, "m1")
        lab.import_busybox("base", "busybox")
        yield lab


def test_a_member_deploys_watches_and_rolls_back_a_stack(swarm: TestLab, tmp_path: Path) -> None:
    ann, bob = (member_of(swarm, team, tmp_path) for team in ("shop", "blog"))
    swarm.swarmctl("swarm", "update", "--proxy-access-log")
    (app := tmp_path / "app").mkdir()
    (app / "key").write_text("sesame\n")
    for version in "AB":
        (project(app, version) / "compose.yaml").write_text(COMPOSE)
        ann.run(f"stack deploy -c {app}/compose.yaml shop")
    ann.run("stack rollback shop")
    site = Site("shop.test", swarm.host("m1").address, ann.run("route ca"))
    eventually(lambda: site.request("/version").body == b"A")
    eventually(lambda: "Your services are healthy" in ann.run("status"))
    eventually(lambda: "/version" in ann.run("route logs"))
    assert "sesame" in ann.run("service logs shop_db")
    capabilities = ann.run("exec shop_web /bin/busybox grep CapBnd /proc/self/status")
    assert not int(capabilities.split()[1], 16) & NET_RAW

    assert "shop" not in bob.run("route logs") + bob.run("volume ls")
    bob.run("exec shop_web /bin/busybox true", fails=True)
    bob.run("service logs shop_web", fails=True)
    ann.run("service rm shop_db")
    eventually(lambda: "sesame" in ann.run("service logs --all shop_db"))
    assert "sesame" not in bob.run("service logs --all shop_db", fails=True)

    def is_audited() -> bool:
        found = swarm.swarmctl("audit", "--filter", "type=refusal", "--format", "{{.User}}: {{.Action}} {{.Name}}")
        assert "of-blog: exec shop_web" in found and "of-blog: service logs shop_web" in found, found
        assert "of-shop" not in found, found
        return True

    eventually(is_audited)


def test_one_refusal_names_all_rights_that_a_stack_lacks(swarm: TestLab, tmp_path: Path) -> None:
    member = member_of(swarm, "wiki", tmp_path)
    (file := tmp_path / "compose.yaml").write_text("""
services:
  web: {image: base, command: /bin/busybox, ports: ['8099:80'], x-domains: ['pages.test,port=80'], deploy: {replicas: 0}}
  db: {image: base, command: /bin/busybox, cap_add: [SYS_NICE], deploy: {replicas: 0}}
""")
    refusal = member.run(f"stack deploy -c {file} wiki", fails=True)
    swarm.swarmctl(*shlex.split(refusal.rpartition("swarmctl ")[2]))
    member.run(f"stack deploy -c {file} wiki")
    member.run("stack rm wiki")


def test_builds_share_neither_images_nor_caches(swarm: TestLab, tmp_path: Path) -> None:
    members = {team: member_of(swarm, team, tmp_path) for team in ("red", "green")}
    (context := tmp_path / "context").mkdir()

    def build(team: str, dockerfile: str, *, fails: bool = False) -> str:
        (context / "Dockerfile").write_text(dockerfile)
        return members[team].run(f"image build -t {team}/app {context}", fails=fails)

    once = 'FROM base\nRUN --mount=type=cache,target=/c ["/bin/busybox", "mkdir", "/c/once"]'
    assert ["CACHED" in build(team, once) for team in ("red", "red", "green")] == [False, True, False]
    (image_id,) = members["red"].run("image ls --swarm -q --no-trunc").split()
    for source in ("red/app", f"base@{image_id}", image_id[7:57]):
        assert "administrator" in build("green", f"FROM base\nCOPY --from={source} / /", fails=True)
    assert "--allow-add build-url" in build("green", "FROM base\nADD http://127.0.0.1:9/file /", fails=True)
    for team in members:
        build(team, "FROM base")
    members["red"].run("image tag base red/base")
    members["red"].run("image rm red/app")
