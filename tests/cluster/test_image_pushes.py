"""Images that exist only in the swarm: pushed from outside, built for several platforms, and restored from backups.

There is one machine, so the worker only claims another architecture. It runs this machine's programs.
"""

import asyncio
import gzip
import json
import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.specs.images.platforms import architecture_of

from orchestrator.lab import hosts
from tests.support import docker26
from tests.support.image_archives import SmallImage, classic_archive, containerd_archive, tar_of
from tests.support.lab import SWARMCTL, TestLab, temporary_lab
from tests.support.openssh import openssh
from tests.support.waiting import eventually

NATIVE = architecture_of(os.uname().machine)
FOREIGN = "amd64" if NATIVE == "arm64" else "arm64"
BUSYBOX = Path(shutil.which("busybox") or "/bin/busybox")
BASE = tar_of({"busybox": BUSYBOX.read_bytes()})
GLOBAL = ("--mode", "global", "--stop-grace-period", "0s")
SLEEP = ("/busybox", "sleep", "1000")

# The seccomp profile must fit the real CPU.
OTHER_MACHINE = f"""
import os, sys
real = os.uname()
claimed = os.uname_result((*real[:4], {FOREIGN!r}))
os.uname = lambda: real if sys._getframe(1).f_globals["__name__"].endswith("seccomp") else claimed
"""


def image(version: str, architecture: str = NATIVE) -> SmallImage:
    return SmallImage([BASE, tar_of({"version": version.encode()})], architecture, command=SLEEP)


def without_route_out(lab: TestLab) -> None:
    """A name that wrongly went to Docker Hub must reach nobody."""
    for host in lab.layout.hosts:
        if host.namespace_path.exists():
            subprocess.run(["nsenter", f"--net={host.namespace_path}", "ip", "route", "flush", "default"], check=True)


@pytest.fixture(scope="module")
def mixed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestLab]:
    """A manager, and a worker of another architecture. The lab's registry runs, but is not the default one."""
    mock = tmp_path_factory.mktemp("machine")
    (mock / "sitecustomize.py").write_text(OTHER_MACHINE)
    with temporary_lab(1, 1) as lab:
        without_route_out(lab)
        lab.swarmctl("swarm", "update", "--default-registry", "")
        lab.kill_daemon("w1")
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", str(mock), prepend=os.pathsep)
            asyncio.run(hosts.start_daemon(lab.host("w1")))
        eventually(lambda: lab.nodes()["w1"]["description"]["architecture"] == FOREIGN)
        lab.wait_ready()
        yield lab


@pytest.fixture(autouse=True)
def _own_docker(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/no-docker.sock")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker-config"))


def swarmctl(environment: dict[str, str], *words: str | Path, stdin: bytes = b"") -> tuple[int, str, str]:
    done = subprocess.run(
        [SWARMCTL, *words], env=environment, input=stdin, capture_output=True, timeout=120, check=False
    )
    return done.returncode, done.stdout.decode(), done.stderr.decode()


def versions(lab: TestLab, service: str, count: int) -> dict[str, str]:
    """The file /version of the service's tasks, by node."""
    tasks = lab.wait_running(service, count, timeout=90)
    return {task.node: lab.swarmctl("exec", task.id, "/busybox", "cat", "/version").strip() for task in tasks}


def test_a_push_from_docker_sends_only_new_layers(mixed: TestLab, tmp_path: Path) -> None:
    (tmp_path / "busybox").write_bytes(BUSYBOX.read_bytes() + b"a layer of this test alone")
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY --chmod=755 busybox /\nCOPY version /\n")
    laptop = mixed.outside(tmp_path / "ann", "m1")
    with docker26.daemon() as docker:
        docker("context", "create", "desktop", "--docker", f"host={docker.host}")
        laptop = {name: value for name, value in laptop.items() if name != "DOCKER_HOST"} | {
            "PATH": f"{Path(docker.command[0]).parent}:{laptop['PATH']}",
            "DOCKER_CONFIG": docker.environment["DOCKER_CONFIG"],
            "DOCKER_CONTEXT": "desktop",
        }
        for version, existing in (("1", 0), ("2", 1)):
            (tmp_path / "version").write_text(version)
            image_id = docker("build", "-q", "-t", "shop", tmp_path)
            code, out, err = swarmctl(laptop, "image", "push", "shop")
            assert (code, out) == (0, f"shop:latest@{image_id}\n"), err
            assert (err.count("Layer already exists"), err.count(": Sent ")) == (existing, 2 - existing)
        docker("build", "--platform", "linux/s390x", "-t", "shop", tmp_path)
        code, _, err = swarmctl(laptop, "image", "push", "shop")
        assert code and "it is for linux/s390x" in err and "--platform linux/amd64,linux/arm64" in err
        assert "Docker has no image other:latest" in swarmctl(laptop, "image", "push", "other")[2]
    mixed.swarmctl("service", "create", "--name", "shop", *GLOBAL, "shop", *SLEEP)
    assert versions(mixed, "shop", 1) == {"m1": "2"}
    mixed.remove_services()


def test_each_platform_of_an_archive_goes_to_its_node_over_ssh(mixed: TestLab) -> None:
    archive = containerd_archive("both:1", [image(each, each) for each in (NATIVE, FOREIGN, "s390x")])
    with openssh() as login:
        laptop = login.environment | {"SWARM_HOST": f"ssh://root@shop{mixed.host('m1').run_directory}"}
        code, out, err = swarmctl(laptop, "image", "push", "--input", "-", "both:1", stdin=gzip.compress(archive, 1))
    assert code == 0 and f"(linux/{FOREIGN}) from the input to node w1" in err and "s390x" not in err, err
    assert mixed.swarmctl("image", "push", "--node", "w1", "both:1") == out, "one part does not replace the whole"
    mixed.swarmctl("service", "create", "--name", "both", *GLOBAL, "both:1")
    assert versions(mixed, "both", 2) == {"m1": NATIVE, "w1": FOREIGN}
    mixed.remove_services()


def test_refused_pushes_leave_nothing(mixed: TestLab, tmp_path: Path) -> None:
    content = random.Random(1).randbytes(3 << 20)
    whole, archive = classic_archive({"bad:1": SmallImage([tar_of({"file": content})], NATIVE)}), tmp_path / "bad.tar"
    archive.write_bytes(whole.replace(content[:16], bytes(16)))
    assert "does not match its digest" in mixed.run("image", "push", "-i", str(archive), "bad:1").stderr
    archive.write_bytes(whole)
    mixed.swarmctl("cert", "issue", "--role", "viewer", "--output", str(tmp_path / "eve"), "eve")
    viewer = {"SWARM_HOST": mixed.host("m1").address, "SWARM_TLS": str(tmp_path / "eve"), "HOME": str(tmp_path)}
    assert "is a viewer" in swarmctl(viewer, "image", "push", "-i", archive, "bad:1")[2]
    assert "bad" not in mixed.swarmctl("image", "ls", "--format", "{{.Repository}}:{{.Tag}}", node="m1")
    assert not list((mixed.host("m1").state_directory / "images-partial").iterdir())


def test_dockers_client_pushes_a_plain_name_to_the_swarm(mixed: TestLab, tmp_path: Path) -> None:
    plain = image("plain")
    on_manager, on_worker = (
        docker26.Client(f"unix://{mixed.host(name).docker_socket}", tmp_path) for name in ("m1", "w1")
    )
    for docker in (on_manager, on_worker):
        docker("load", stdin=classic_archive({"plain:1": plain}))
    assert b"not a swarm manager" in on_worker.run("push", "plain:1").stderr
    image_id = on_manager("inspect", "--format", "{{.Id}}", "plain:1")
    assert f"1: digest: {image_id}" in on_manager("push", "plain:1")
    assert "plain" in mixed.swarmctl("image", "ls", "--swarm")


def project(directory: Path, last_step: str = "COPY version-$TARGETARCH /version") -> Path:
    shutil.copy(BUSYBOX, directory / "busybox")
    for architecture in (NATIVE, FOREIGN):
        (directory / f"version-{architecture}").write_text(architecture)
    (directory / "Dockerfile").write_text(
        f"FROM scratch\nARG TARGETARCH\nCOPY busybox /\n{last_step}\nCMD {json.dumps(SLEEP)}\n"
    )
    return directory


def test_a_stack_is_built_for_the_platforms_that_each_service_can_use(mixed: TestLab, tmp_path: Path) -> None:
    common = {"build": ".", "stop_grace_period": "0s"}
    anywhere = {**common, "deploy": {"mode": "global"}}
    confined = {**common, "build": {"context": ".", "labels": {"only": "here"}}, "platform": f"linux/{FOREIGN}"}
    (project(tmp_path) / "compose.yaml").write_text(json.dumps({"services": {"all": anywhere, "one": confined}}))
    done = mixed.run("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "mix", timeout=180)
    assert done.returncode == 0, done.stderr
    assert versions(mixed, "mix_all", 2) == {"m1": NATIVE, "w1": FOREIGN}
    assert versions(mixed, "mix_one", 1) == {"w1": FOREIGN}
    pinned = mixed.services()["mix_one"]["service"]["spec"]["task"]["placement"]["platforms"]
    assert [each["architecture"] for each in pinned] == [FOREIGN]
    mixed.remove_services()


def test_a_failed_part_moves_no_name(mixed: TestLab, tmp_path: Path) -> None:
    (project(tmp_path) / f"version-{FOREIGN}").unlink()
    done = mixed.run("image", "build", "-q", "-t", "half", str(tmp_path))
    assert done.returncode and f"Error: linux/{FOREIGN} on w1: " in done.stderr
    assert "half" not in mixed.swarmctl("image", "ls", node="m1") + mixed.swarmctl("image", "ls", "--swarm")


def test_a_registry_gets_one_index(mixed: TestLab, tmp_path: Path) -> None:
    mixed.swarmctl("swarm", "update", "--default-registry", mixed.layout.registry)
    try:
        for name in ("m1", "w1"):
            eventually(
                lambda name=name: mixed.layout.registry in mixed.run("image", "inspect", "none", node=name).stderr
            )
        platforms = f"linux/{NATIVE},linux/{FOREIGN}"
        digest = mixed.swarmctl("image", "build", "-q", "--platform", platforms, "-t", "far:1", str(project(tmp_path)))
        request = ("service", "create", "--detach", "--replicas", "0", "--name", "far", "far:1")
        mixed.swarmctl(*request)
        task = mixed.services()["far"]["service"]["spec"]["task"]
        assert task["container"]["image_digest"] == digest.strip()
        assert {each["architecture"] for each in task["placement"]["platforms"]} == {NATIVE, FOREIGN}
    finally:
        mixed.remove_services()
        mixed.swarmctl("swarm", "update", "--default-registry", "")


def test_a_restored_swarm_starts_its_services_and_rolls_them_back(tmp_path: Path) -> None:
    snapshot, target = tmp_path / "snapshot", tmp_path / "vault"
    target.mkdir()
    with temporary_lab(1, 1, with_registry=False) as lab:
        without_route_out(lab)
        for version, command in (
            ("1", ("create", "--name", "shop", "shop")),
            ("2", ("update", "--image", "shop", "shop")),
        ):
            (tmp_path / "shop.tar").write_bytes(classic_archive({"shop:latest": image(version)}))
            lab.swarmctl("image", "push", "-i", str(tmp_path / "shop.tar"), "shop")
            lab.swarmctl("service", command[0], "--stop-grace-period", "0s", *command[1:])
        bare = lab.run("swarm", "snapshot", "save", "--no-images", f"{snapshot}-bare")
        assert "only nodes have the images shop:latest" in bare.stderr and not Path(f"{snapshot}-bare.images").exists()
        lab.swarmctl("swarm", "snapshot", "save", str(snapshot))
        saved = Path(f"{snapshot}.images").read_bytes()
        assert len(BASE) < len(saved) < 2 * len(BASE), "the common layer is saved once"

        assert lab.run("secret", "create", "vault", "-", stdin="RESTIC_PASSWORD=x").returncode == 0
        lab.swarmctl("swarm", "update", "--backup-to", str(target), "--backup-secret", "vault")
        eventually(lambda: list(target.glob("swarm/snapshots/" + "[0-9a-f]" * 64)), timeout=120)
        for host in lab.layout.hosts:
            lab.kill(host.name)
            shutil.rmtree(host.state_directory)
        restore = ["restic", "--no-cache", "--no-lock", "-r", target / "swarm", "restore", "latest", "--target", target]
        subprocess.run(restore, env={**os.environ, "RESTIC_PASSWORD": "x"}, check=True, timeout=90)
        assert (target / "snapshot.images").read_bytes() == saved

        lab.start("m1")
        without_route_out(lab)
        address = lab.host("m1").address
        lab.swarmctl("swarm", "snapshot", "restore", "--advertise-addr", address, str(target / "snapshot"), node="m1")
        eventually(lambda: list(versions(lab, "shop", 1).values()) == ["2"], timeout=120)
        lab.swarmctl("service", "rollback", "shop")
        assert list(versions(lab, "shop", 1).values()) == ["1"]
