"""Upgrades swarms of each released version to this one, and takes them back, while a service responds."""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.rules.feature_levels import CLONES
from swarm.version import VERSION

from orchestrator.core.store import features
from orchestrator.lab.quickstart import BUSYBOX
from tests.cluster.encryption.wire import capture
from tests.support.lab import TestLab
from tests.support.older_labs import feature_level, lab_of, restart
from tests.support.releases import KNOWN_ERRORS, RELEASES, Program
from tests.support.waiting import eventually

NEW = Program()
PORT = 8300
KINDS = {1: ("node", "network", "service"), 3: ("node", "network", "service", "secret", "config", "volume")}
KINDS |= {level: KINDS[3] for level in RELEASES if level > 3}
STACK = """
services:
  db:
    image: tiny
    environment: {V: "1"}
    stop_signal: SIGKILL
    volumes: ["rows:/rows"]
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
volumes: {rows: }
"""


class Traffic:
    """Requests the service again and again inside the `with` block, from each host in turn."""

    def __init__(self, lab: TestLab) -> None:
        self.answers = 0
        self.failures: list[str] = []
        self._lab = lab
        self._leave = threading.Event()
        self._thread = threading.Thread(target=self._visit, daemon=True)

    def _visit(self) -> None:
        while not self._leave.wait(0.05):
            host = self._lab.layout.hosts[(self.answers + len(self.failures)) % len(self._lab.layout.hosts)]
            try:
                self._lab.get(host.name, PORT, "/")
                self.answers += 1
            except OSError as error:
                self.failures.append(f"{time.strftime('%X')} {host.name}: {error}")

    def __enter__(self) -> Traffic:
        self._thread.start()
        return self

    def __exit__(self, *_: Any) -> None:
        self._leave.set()
        self._thread.join(30)


@pytest.fixture(params=RELEASES)
def older(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[int, Program]:
    """A release and its feature level."""
    return request.param, Program.of(request.param, tmp_path / "release")


@pytest.fixture
def older_lab(older: tuple[int, Program]) -> Iterator[TestLab]:
    """A lab of three managers and a worker that runs the release."""
    _, program = older
    with lab_of(program, 3, 1) as lab:
        yield lab


def import_tiny(program: Program, lab: TestLab, directory: Path) -> None:
    """Creates the image `tiny`, a web server."""
    files, archive = directory / "root", directory / "image.tar"
    (files / "bin").mkdir(parents=True)
    (files / "www").mkdir()
    (files / "www" / "index.html").write_text("hello")
    shutil.copy(BUSYBOX, files / "bin" / "busybox")
    for name in ("httpd", "sh", "sleep", "true"):
        (files / "bin" / name).symlink_to("busybox")
    subprocess.run(["tar", "-C", str(files), "-cf", str(archive), "."], check=True)
    command = 'CMD ["/bin/httpd","-f","-p","80","-h","/www"]'
    program.swarmctl(lab.name, "image", "import", "--quiet", "-c", command, str(archive), "tiny")


def fill(level: int, program: Program, lab: TestLab, directory: Path) -> None:
    """Makes an object of each kind that the release knows, with its own client."""

    def run(line: str, *more: str) -> None:
        program.swarmctl(lab.name, *line.split(), *more)

    import_tiny(program, lab, directory)
    text = directory / "text"
    text.write_text("kept")
    (directory / "Dockerfile").write_text("FROM tiny\nCOPY text /old\n")
    run("--node w1 image build --no-push -t unshared", str(directory))
    run("cert issue --role admin ann -o", str(directory / "ann"))
    run("node update --label-add zone=a w1")
    run("network create --driver overlay --label a=b back")
    settings = ["--env", "V=1", "--network", "back", "--label", "a=b", "--stop-grace-period", "3s"]
    if level >= 3:
        run("secret create key", str(text))
        run("config create settings", str(text))
        run("volume create --label a=b data")
        settings += ["--secret", "key", "--config", "settings", "--mount", "type=volume,source=data,target=/data"]
        run("service create --quiet --name job --mode replicated-job tiny /bin/true")
        run("service create --quiet --name yearly --mode replicated-job --schedule @yearly tiny")
    run("service create --quiet --name each --mode global --update-monitor 0s tiny")
    at_once = ["--update-monitor", "0s", "--update-parallelism", "0", "--replicas", "3", "--publish", f"{PORT}:80"]
    run("service create --quiet --name web", *at_once, *settings, "tiny")
    run("service update --quiet --env-add V=2 web")
    for volume in volumes_on_hosts(lab):
        (volume / "rows").write_text(str(volume))
    if level >= 4:
        run("volume create --copies 1 --every 5s orders")
        run(
            "service create --quiet --name db --update-monitor 0s --stop-signal KILL --mount source=orders,target=/data tiny"
        )
        (first,) = lab.running("db")
        (lab.host(first.node).state_directory / "volumes/orders/rows").write_text("moved")
        run("service move db", "m1" if first.node == "w1" else "w1")
    if level >= features.RELEASES:
        (directory / "compose.yaml").write_text(STACK)
        run("stack deploy --quiet shop -c", str(directory / "compose.yaml"))
        run("exec shop_db sh -c", "echo kept > /rows/first")


def check_stack(level: int, program: Program, lab: TestLab, file: Path) -> None:
    """The new defaults replace no task. Both clients release the stack, and return to its release from before the upgrade."""
    tasks, deploy = lab.running("shop_db"), ("stack", "deploy", "-c", str(file), "shop")
    assert ("off  --defaults-level 10" in lab.swarmctl("swarm", "recommended")) == (level < 10)
    lab.swarmctl("swarm", "update", "--defaults-level", "10")
    lab.swarmctl(*deploy)
    assert lab.running("shop_db") == tasks
    file.write_text(STACK.replace('"1"', '"2"'))
    program.swarmctl(lab.name, *deploy, *(["--rehearse"] if level >= CLONES else []), timeout=300)
    assert lab.swarmctl("exec", "shop_db", "sh", "-c", "echo $V") == "2\n"
    lab.swarmctl("stack", "rollback", "shop")
    assert lab.swarmctl("exec", "shop_db", "sh", "-c", "echo $V; busybox cat /rows/first").split() == ["1", "kept"]
    assert "current" in program.swarmctl(lab.name, "stack", "history", "shop")


def check_copies(lab: TestLab) -> None:
    """A volume that the release has moved and copied gets a version. Its leftover is no rival, and it can go back there."""
    (task,) = lab.running("db")
    places = {host.name: host.state_directory / "volumes" for host in lab.layout.hosts}
    (left,) = [name for name, place in places.items() if (place / "orders").exists() and name != task.node]
    assert (places[task.node] / "orders/rows").read_text() == "moved"
    (places[task.node] / "orders/rows").write_text("upgraded")
    copies = [place / ".copies/orders/complete/content/rows" for place in places.values()]
    eventually(lambda: any(copy.exists() and copy.read_text() == "upgraded" for copy in copies), timeout=60)
    lab.swarmctl("service", "move", "db", left)
    assert lab.inside(lab.wait_running("db", 1)[0].id, "/bin/busybox", "cat", "/data/rows") == "upgraded"


def check_images(lab: TestLab, directory: Path) -> None:
    """An image that the release built on one host is a base for builds, and reaches another host without a registry."""
    (directory / "Dockerfile").write_text("FROM unshared\nRUN busybox cp /old /new\n")
    image_id = lab.swarmctl("image", "build", "--no-push", "-t", "later", str(directory), node="w1").strip()
    lab.swarmctl("swarm", "update", "--default-registry", "")
    lab.swarmctl("image", "tag", image_id, "own", node="w1")
    lab.swarmctl("image", "push", "--node", "w1", "own")
    lab.swarmctl("service", "create", "--quiet", "--name", "own", "--constraint", "node.hostname==m1", "own")
    assert lab.inside(lab.running("own")[0].id, "/bin/busybox", "cat", "/old", "/new") == "keptkept"


def volumes_on_hosts(lab: TestLab) -> list[Path]:
    return [path for host in lab.layout.hosts for path in host.state_directory.glob("volumes/data")]


def check_volumes(lab: TestLab) -> None:
    """New tasks find what the volumes of the release held, each on its node."""
    for volume in volumes_on_hosts(lab):
        assert (volume.parent.with_name("volumes-expected") / "data").exists(), "the node would not miss it"
    before = {task.id: task.node for task in lab.running("web")}
    lab.swarmctl("service", "update", "--quiet", "--force", "web")
    after = lab.running("web")
    assert sorted(task.node for task in after) == sorted(before.values())
    for task in after:
        assert task.id not in before
        volume = lab.host(task.node).state_directory / "volumes/data"
        assert lab.inside(task.id, "/bin/busybox", "cat", "/data/rows") == str(volume)


def contents(level: int, lab: TestLab, node: str = "") -> dict[str, Any]:
    """The specs of all objects that the release knows, by kind and name."""
    found: dict[str, Any] = {}
    for kind in KINDS[level]:
        for each in lab.json(kind, "ls", node=node):
            spec = each["service"]["spec"] if kind == "service" else each["spec"]
            found[f"{kind} {spec.get('name') or each['description']['hostname']}"] = spec
    return found


@pytest.mark.logs_error(*KNOWN_ERRORS)
def test_a_swarm_is_upgraded_and_taken_back_while_a_service_answers(
    older: tuple[int, Program], older_lab: TestLab, tmp_path: Path
) -> None:
    (level, program), lab = older, older_lab
    fill(level, program, lab, tmp_path)
    if level == 1:
        check_new_client(lab)
    lab.swarmctl("swarm", "update", "--dispatcher-heartbeat", "30s")  # busy hosts may start `swarmd` late
    kept, containers = contents(level, lab), lab.containers()
    leader = lab.leader()
    others = [host.name for host in lab.layout.hosts if host.name != leader]

    def change(version: Program, *names: str) -> None:
        """Restarts hosts in another version. Then all objects are there, and the swarm takes another one."""
        restart(lab, version, *names)
        eventually(lab.managers_reachable, timeout=120)
        lab.wait_ready(timeout=120)
        written = f"written-{len(kept)}"
        lab.swarmctl("network", "create", "--driver", "overlay", written)
        found = contents(level, lab)
        kept[f"network {written}"] = found[f"network {written}"]
        assert found == kept

    with Traffic(lab) as traffic:
        # As long as one manager is older, the level stays, and the others can go back.
        for name in others:
            change(NEW, name)
        change(program, *others)
        change(NEW, *others)
        for name in others:
            change(program, name)
        assert feature_level(lab, tmp_path) == level
        if level < 4:  # as `swarm upgrade` does; tests/cluster/servers has that command with the last release
            lab.swarmctl("swarm", "update", "--label-add", f"swarm.upgrade={VERSION}")
        change(NEW, leader, *others)
        if level < 4:
            assert feature_level(lab, tmp_path) == level
            assert "swarmctl swarm recommended" in lab.swarmctl("swarm", "upgrade", "--finish")
        eventually(lambda: feature_level(lab, tmp_path) == features.SUPPORTED, timeout=60)
    assert lab.containers() == containers, [lab.tasks(name) for name in lab.services()]
    assert traffic.answers > 100
    assert not traffic.failures
    for host in lab.layout.managers:
        eventually(lambda host=host: contents(level, lab, host.name) == kept)
    assert {node["description"]["engine_version"] for node in lab.nodes().values()} == {VERSION}
    check_encryption(lab)
    if level == 1:
        check_old_client(program, lab, tmp_path)
    else:
        check_volumes(lab)
    if level >= 4:
        check_copies(lab)
    if level >= features.RELEASES:
        check_stack(level, program, lab, tmp_path / "compose.yaml")
    check_images(lab, tmp_path)
    if level < features.SUPPORTED:
        check_old_manager(program, lab)
    if level < features.ENCRYPTION:
        check_old_worker(program, lab)


@pytest.mark.logs_error(*KNOWN_ERRORS)
def test_standalone_containers_are_adopted_in_both_directions(tmp_path: Path) -> None:
    program = Program.of(4, tmp_path / "release")
    with lab_of(program, 1, 0) as lab:
        name = lab.name
        import_tiny(program, lab, tmp_path)
        program.swarmctl(name, "run", "-d", "--name", "web", "-p", f"{PORT}:80", "-v", "data:/data", "tiny")
        program.swarmctl(name, "run", "-d", "--name", "paused", "tiny")
        program.swarmctl(name, "pause", "paused")
        program.swarmctl(
            name, "run", "--name", "counter", "tiny", "/bin/sh", "-c", "echo x >> /runs; busybox cat /runs"
        )
        for runs, version in enumerate((NEW, program), start=2):
            listed = ("ps", "--all", "--format", "{{.Names}} {{.State}}")
            before = lab.swarmctl(*listed), lab.containers()
            restart(lab, version, "m1")
            assert (lab.swarmctl(*listed), lab.containers()) == before
            assert lab.swarmctl("start", "--attach", "counter").split() == ["x"] * runs
            if version is NEW:
                (tmp_path / "Dockerfile").write_text("FROM tiny\nRUN echo new > /built\n")
                lab.swarmctl("image", "build", "--no-push", "-t", "built", str(tmp_path))
            assert lab.swarmctl("run", "--rm", "built", "/bin/busybox", "cat", "/built") == "new\n"
            lab.swarmctl("restart", "--time", "0", "web")
            assert eventually(lambda: lab.get("m1", PORT, "/")) == "hello"
            lab.swarmctl("unpause", "paused")
            lab.swarmctl("pause", "paused")
        restart(lab, NEW, "m1")
        lab.swarmctl("rm", "--force", "web", "paused", "counter")
        engine = lab.host("m1").state_directory / "engine"
        assert not [*engine.glob("containers/*"), *engine.glob("rootfs/*"), *lab.containers()]


def check_new_client(lab: TestLab) -> None:
    """Commands of this version finish if the managers are older, and request nothing that they do not know."""
    lab.swarmctl("service", "create", "--name", "once", "--restart-condition", "none", "tiny", "/bin/true")
    for option in (("--publish", "127.0.0.1:8301:80"), ("--no-new-privileges",)):
        _, said = lab.refused("service", "create", "--name", "strict", *option, "tiny")
        assert "it needs feature level 3, and the swarm is at 1" in said
    assert "service strict" not in contents(1, lab)


def check_old_client(program: Program, lab: TestLab, directory: Path) -> None:
    """Commands of the first release finish if the managers are newer. Its certificates can be revoked."""
    policy = ("--update-monitor", "0s", "--rollback-monitor", "0s")
    program.swarmctl(lab.name, "service", "create", "--quiet", "--name", "small", *policy, "tiny")
    program.swarmctl(lab.name, "service", "update", "--quiet", "--env-add", "V=2", "small")
    program.swarmctl(lab.name, "service", "rollback", "--quiet", "small")
    program.swarmctl(lab.name, "service", "scale", "small=2")
    remote = ("--host", f"{lab.layout.managers[0].address}:2378", "--tls", str(directory / "ann"))
    lab.swarmctl(*remote, "node", "ls")
    eventually(lambda: "ann" in lab.swarmctl("cert", "ls"))
    lab.swarmctl("cert", "revoke", "ann")
    assert "was revoked" in eventually(lambda: lab.refused(*remote, "node", "ls"))[1]


def check_encryption(lab: TestLab) -> None:
    """The networks and containers of the release are encrypted as they are."""
    containers = lab.containers()
    lab.swarmctl("swarm", "update", "--encrypted")
    with capture(lab) as seen:
        for host in lab.layout.hosts:
            eventually(lambda host=host: all(lab.get(host.name, PORT, "/") == "hello" for _ in range(3)), timeout=60)
    assert seen.ports and not seen.vxlan
    assert lab.containers() == containers


def check_old_worker(program: Program, lab: TestLab) -> None:
    """A worker that goes back sends no plain packet, and `status` names it."""
    with capture(lab) as seen:
        restart(lab, program, "w1")
        eventually(lambda: lab.nodes()["w1"]["description"]["engine_version"] != VERSION, timeout=60)
        for _ in range(2):
            with contextlib.suppress(OSError):
                lab.get("w1", PORT, "/", timeout=1)
        eventually(lambda: re.search(r"w1\s+cannot\s+encrypt", lab.run("status").stdout), timeout=60)
    assert not seen.vxlan


def check_old_manager(program: Program, lab: TestLab) -> None:
    """A manager of the older version cannot read the log any more. It stops and says so, and the others continue."""
    leader = lab.leader()
    host = next(host for host in lab.layout.managers if host.name != leader)
    restart(lab, program, host.name)
    eventually(lambda: "exit code 12" in host.log.read_text() and "update it" in host.log.read_text(), timeout=60)
    lab.swarmctl("network", "create", "--driver", "overlay", "last", node=leader)
    restart(lab, NEW, host.name)
    eventually(lambda: "network last" in contents(1, lab, host.name), timeout=60)
