"""Upgrades swarms of releases to this version, while a service responds.

A swarm of the previous release upgrades host by host, and can go back. An older swarm has two routes; other ways are refused.
tests/cluster/servers has the command `swarm upgrade` and the package.
"""

import json
import shlex
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.rules.feature_levels import CLEANUP_DELAY, CLEANUP_LABEL, OLDEST, SUPPORTED, cleanup_begins_at
from swarm.specs.scheduling.schedules import show_time
from swarm.v1 import control_pb2, types_pb2
from swarm.version import VERSION

from orchestrator.core.images.garbage import KEPT_EXPENDABLE
from orchestrator.lab.quickstart import BUSYBOX
from tests.support.lab import HEARTBEAT, TestLab, isolate
from tests.support.labs.wire import capture
from tests.support.older_labs import lab_of, restart
from tests.support.releases import KNOWN_ERRORS, Program
from tests.support.waiting import eventually

pytestmark = pytest.mark.logs_error(*KNOWN_ERRORS)

NEW = Program()
PORT = 8300
KINDS = ("node", "network", "service", "secret", "config", "volume")
SWITCHES = ("safe_updates", "patch_layers", "team_limits")
QUICK = "--quiet --update-monitor 0s --stop-signal KILL"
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


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Program:
    """The release that may run beside this version."""
    return Program.of(OLDEST, tmp_path_factory.mktemp("previous"))


@pytest.fixture(scope="module")
def too_old(tmp_path_factory: pytest.TempPathFactory) -> Program:
    """The last release that must not."""
    return Program.of(OLDEST - 1, tmp_path_factory.mktemp("too-old"))


@pytest.fixture
def previous_lab(previous: Program) -> Iterator[TestLab]:
    yield from isolated_lab(previous)


@pytest.fixture
def old_lab(too_old: Program) -> Iterator[TestLab]:
    yield from isolated_lab(too_old)


def isolated_lab(program: Program) -> Iterator[TestLab]:
    """Three managers and a worker that cannot ask Docker Hub. Busy hosts may start `swarmd` late."""
    with lab_of(program, 3, 1) as lab:
        isolate(lab, *names_of(lab))
        client(program, lab)("swarm update --dispatcher-heartbeat 30s")
        yield lab


# ------------------------------------------------------------------------------------------------ the previous release


def test_a_swarm_is_upgraded_and_taken_back_while_a_service_answers(
    previous: Program, previous_lab: TestLab, tmp_path: Path
) -> None:
    lab = previous_lab
    fill(previous, lab, tmp_path)
    kept, containers = contents(lab), lab.containers()
    planned = lab.swarmctl("swarm", "upgrade", "--dry-run")
    assert "Dry run: nothing was changed" in planned and "  web: it stays an application" in planned
    assert "`swarmctl lab start HOST`" in lab.run("swarm", "upgrade").stderr
    leader = lab.leader()
    others = [name for name in names_of(lab) if name != leader]

    def change(version: Program, *names: str) -> None:
        """Restarts hosts in another version. Then all objects are there, and the other version's client adds one."""
        switch(lab, version, *names)
        written = f"written-{len(kept)}"
        client(previous if version is NEW else NEW, lab)(f"network create --driver overlay {written}")
        found = contents(lab)
        kept[f"network {written}"] = found[f"network {written}"]
        assert found == kept
        assert cluster(lab).feature_level == OLDEST

    with Traffic(lab) as traffic:
        lab.swarmctl("swarm", "update", "--label-add", f"swarm.upgrade={VERSION}")  # as `swarm upgrade` does
        for name in (*others[:2], leader):
            change(NEW, name)
        change(NEW, "w1")
        for name in (*others, leader):
            change(previous, name)
        change(NEW, *names_of(lab))
        assert f"feature level {SUPPORTED}" in lab.swarmctl("swarm", "upgrade", "--finish")
    assert lab.containers() == containers, [lab.tasks(name) for name in lab.services()]
    assert traffic.answers > 100
    assert not traffic.failures
    for host in lab.layout.managers:
        eventually(lambda host=host: contents(lab, host.name) == kept)
    assert versions(lab) == {VERSION}
    assert cluster(lab).feature_level == SUPPORTED
    assert "it stays an application" in lab.swarmctl("service", "inspect", "--pretty", "web")
    assert CLEANUP_LABEL not in cluster(lab).spec.labels, "this swarm had the limits of garbage"
    check_encryption(lab)
    check_volumes(lab)
    check_copies(lab)
    check_stack(previous, lab, tmp_path / "compose.yaml")
    check_certificate(lab, tmp_path / "ann")
    check_images(lab, tmp_path)
    check_previous_manager_stops(previous, lab)


def check_previous_manager_stops(previous: Program, lab: TestLab) -> None:
    """It cannot read the log after `--finish`, and says so. The others continue."""
    leader = lab.leader()
    host = next(host for host in lab.layout.managers if host.name != leader)
    restart(lab, previous, host.name)
    eventually(lambda: "exit code 12" in host.log.read_text() and "update it" in host.log.read_text())
    lab.swarmctl("network", "create", "--driver", "overlay", "last", node=leader)
    restart(lab, NEW, host.name)
    eventually(lambda: "network last" in contents(lab, host.name))


def test_standalone_containers_are_adopted_in_both_directions(previous: Program, tmp_path: Path) -> None:
    with lab_of(previous, 1, 0) as lab:
        name = lab.name
        import_tiny(previous, lab, tmp_path)
        previous.swarmctl(name, "run", "-d", "--name", "web", "-p", f"{PORT}:80", "-v", "data:/data", "tiny")
        previous.swarmctl(name, "run", "-d", "--name", "paused", "tiny")
        previous.swarmctl(name, "pause", "paused")
        previous.swarmctl(
            name, "run", "--name", "counter", "tiny", "/bin/sh", "-c", "echo x >> /runs; busybox cat /runs"
        )
        for runs, version in enumerate((NEW, previous), start=2):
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


# ------------------------------------------------------------------------------------------------------- older swarms


def through_the_previous_release(lab: TestLab, previous: Program) -> None:
    for version in (previous, NEW):
        run, leader = client(version, lab), lab.leader()
        label = f"swarm update --label-add swarm.upgrade={version_of(version)}"
        client(previous, lab)(label)
        for name in (*(host.name for host in lab.layout.managers if host.name != leader), leader, "w1"):
            switch(lab, version, name)
        if version is previous:
            check_refusals(previous, lab, f"the swarm is at feature level {OLDEST - 1}")
        run("swarm upgrade --finish")


def stop_install_and_start(lab: TestLab, previous: Program) -> None:
    switch(lab, NEW, *names_of(lab))


@pytest.mark.parametrize("route", [through_the_previous_release, stop_install_and_start])
def test_an_older_swarm_arrives_with_all_its_data(
    route: Callable[[TestLab, Program], None], too_old: Program, previous: Program, old_lab: TestLab, tmp_path: Path
) -> None:
    lab, run = old_lab, client(too_old, old_lab)
    run("swarm update --defaults-level 7 --default-registry ''")
    unset_switches(lab)
    fill(too_old, lab, tmp_path)
    backup = back_up(run, lab, tmp_path)
    ask_for_other_options(run)
    garbage = leave_garbage(run, lab, tmp_path / "garbage")
    run(f"swarm snapshot save {tmp_path}/snapshot")
    kept, containers = contents(lab), lab.containers()

    with Traffic(lab) as traffic:
        route(lab, previous)
        eventually(lambda: cluster(lab).feature_level == SUPPORTED)
    assert traffic.answers and not traffic.failures
    assert versions(lab) == {VERSION}
    assert contents(lab) == kept
    check_defaults(lab)
    eventually(lambda: ("web", "replicas-differ") in findings(lab))
    assert expendable(lab) == garbage
    assert lab.containers() == containers, [lab.tasks(name) for name in lab.services()]

    lab.swarmctl("service", "update", "--quiet", "--placement-pref-add", "spread=node.id", "web")
    check_cleanup_waits(lab)
    check_other_options(lab)
    check_volumes(lab)
    check_copies(lab)
    lab.swarmctl("volume", "restore", "--restart", "--at", backup, "orders", timeout=180)
    assert rows_of(lab, "db") == "backed up"
    lab.swarmctl("stack", "rollback", "--yes", "--to", "1", "shop")
    assert state_of_shop(lab) == ["0", "kept"]

    assert expendable(lab) == garbage
    lab.swarmctl("swarm", "update", "--label-rm", CLEANUP_LABEL)
    eventually(lambda: len(expendable(lab)) == KEPT_EXPENDABLE)
    assert ("", "cleanup-waits") not in findings(lab)
    check_snapshot(lab, tmp_path / "snapshot", kept)


def unset_switches(lab: TestLab) -> None:
    """Gives the swarm the settings of one that an early release has created. No command does that."""
    stored = cluster(lab)
    for name in SWITCHES:
        stored.spec.ClearField(name)
    lab.ask(
        lambda stub: stub.UpdateCluster(control_pb2.UpdateClusterRequest(spec=stored.spec, version=stored.meta.version))
    )
    assert not any(map(cluster(lab).spec.HasField, SWITCHES))


def check_defaults(lab: TestLab) -> None:
    spec = cluster(lab).spec
    assert all(getattr(spec, name) for name in SWITCHES)
    assert CLEANUP_LABEL in spec.labels


def check_cleanup_waits(lab: TestLab) -> None:
    """The swarm is healthy. A note says when the clean-up begins, what it will remove, and how to begin at once."""
    status = " ".join(eventually(lambda: lab.swarmctl("status")).split())
    begins_at = cleanup_begins_at(cluster(lab))
    assert begins_at == pytest.approx(time.time() + CLEANUP_DELAY, abs=3600)
    assert f"- Automatic clean-up begins at {show_time(begins_at, '')}." in status
    assert "the managers then remove old images (garbage-s" in status
    assert f"swarm update --label-rm {CLEANUP_LABEL}" in status


def back_up(run: Callable[[str], str], lab: TestLab, directory: Path) -> str:
    """Returns the id of a backup of `orders` with other rows than the volume has."""
    rows = lab.host(lab.running("db")[0].node).state_directory / "volumes/orders/rows"
    current = rows.read_text()
    (directory / "backups").mkdir()
    (directory / "vault").write_text("RESTIC_PASSWORD=open sesame\n")
    run(f"secret create vault {directory}/vault")
    rows.write_text("backed up")
    run(f"volume update --backup-to {directory}/backups --backup-secret vault --backup-schedule @yearly orders")
    backup = run("volume backups --now orders").splitlines()[-1].split()[1]
    rows.write_text(current)
    return backup


def ask_for_other_options(run: Callable[[str], str]) -> None:
    """The service `mistaken` asks for a volume in memory, but runs with the plain volume that its node has."""
    mount = "source=plain,target=/data"
    run(f"service create {QUICK} --name mistaken --constraint node.hostname==w1 --mount {mount} tiny")
    run("exec mistaken sh -c 'echo on disk > /data/rows'")
    run(f"service update --quiet --mount-add {mount},volume-opt=type=tmpfs,volume-opt=device=tmpfs mistaken")


def check_other_options(lab: TestLab) -> None:
    (before,) = lab.running("mistaken")
    lab.swarmctl("service", "update", "--quiet", "--force", "mistaken")
    assert before not in lab.running("mistaken")
    assert rows_of(lab, "mistaken") == "on disk"


def leave_garbage(run: Callable[[str], str], lab: TestLab, directory: Path) -> set[str]:
    """Deploys and removes a stack with more images than the limits of garbage allow. Returns their ids."""
    directory.mkdir()
    (directory / "Dockerfile").write_text("FROM scratch\nARG NUMBER\nCMD /$NUMBER\nLABEL number=$NUMBER\n")
    services = {
        f"s{number}": {"build": {"context": ".", "args": {"NUMBER": str(number)}}, "deploy": {"replicas": 0}}
        for number in range(KEPT_EXPENDABLE + 1)
    }
    (directory / "compose.yaml").write_text(json.dumps({"services": services}))
    run(f"stack deploy --quiet -c {directory}/compose.yaml garbage")
    run("stack rm garbage")
    eventually(lambda: len(expendable(lab)) == len(services))
    return expendable(lab)


def expendable(lab: TestLab) -> set[str]:
    listed = lab.ask(lambda stub: stub.ListPublishedImages(control_pb2.ListRequest()))
    return {each.image.id for each in listed.images if each.image.expendable}


def check_snapshot(lab: TestLab, file: Path, kept: dict[str, Any]) -> None:
    """This version restores the release's snapshot. That is migrated in the same way, and the worker follows."""
    lab.kill("m2")
    lab.kill("m3")
    lab.swarmctl("swarm", "snapshot", "restore", "--force", str(file), node="m1")
    lab.wait_ready("m1", "w1", timeout=120)
    eventually(lambda: cluster(lab).feature_level == SUPPORTED)
    check_defaults(lab)
    # The restore removes the other managers. The hosts keep the content that `volume restore` has set aside.
    restored = {name: spec for name, spec in contents(lab, "m1").items() if ".before-" not in name}
    assert restored == {name: spec for name, spec in kept.items() if name not in ("node m2", "node m3")}
    lab.swarmctl("service", "update", "--quiet", "--force", "mistaken", node="m1")
    assert rows_of(lab, "mistaken") == "on disk"


def test_an_older_release_does_not_mix_with_this_version(too_old: Program, old_lab: TestLab, tmp_path: Path) -> None:
    lab, run = old_lab, client(too_old, old_lab)
    import_tiny(too_old, lab, tmp_path)
    on_worker = "--constraint node.hostname==w1 --mount source=orders,target=/data"
    run(f"service create {QUICK} --name db {on_worker} --publish mode=host,published={PORT},target=80 tiny")
    run("exec db sh -c 'echo kept > /data/rows'")
    kept, containers = contents(lab), lab.containers()

    check_refusals(too_old, lab, f"runs a version of feature level {OLDEST - 1}")
    assert CLEANUP_LABEL not in cluster(lab).spec.labels
    assert (contents(lab), lab.containers()) == (kept, containers)

    worker = lab.nodes()["w1"]["id"]
    run(f"swarm update --dispatcher-heartbeat {HEARTBEAT}")  # `status` names the worker when it counts as down
    restart(lab, NEW, *(host.name for host in lab.layout.managers))
    eventually(lambda: cluster(lab).feature_level == SUPPORTED, timeout=120)
    restart(lab, too_old, "w1")
    eventually(lambda: ("w1", "too-old") in findings(lab), timeout=120)
    lab.swarmctl("service", "create", "--detach", "--name", "later", "--constraint", "node.hostname==w1", "tiny")
    eventually(lambda: lab.tasks("later")[0].message.startswith("no suitable node"))
    assert lab.containers() == containers
    assert lab.get("w1", PORT, "/") == "hello"

    switch(lab, NEW, "w1")
    assert lab.nodes()["w1"]["id"] == worker
    lab.wait_consistent({"db": 1, "later": 1})
    assert rows_of(lab, "db") == "kept"
    eventually(lambda: lab.swarmctl("status"))


def check_refusals(running: Program, lab: TestLab, reason: str) -> None:
    """This client changes nothing in a swarm below `OLDEST`.

    This manager logs the `reason`, and exits before it has changed its files. So its host can go back."""
    for line in ("network create --driver overlay early", "swarm upgrade --dry-run", "monitoring enable"):
        _, said = lab.refused(*line.split())
        assert f"the swarm is at feature level {OLDEST - 1}" in said and "swarm upgrade --finish" in said
    leader = lab.leader()
    host = next(host for host in lab.layout.managers if host.name != leader)
    log = host.state_directory / "logs/manager.log"
    restart(lab, NEW, host.name)
    eventually(lambda: reason in log.read_text())
    assert cluster(lab).feature_level == OLDEST - 1
    switch(lab, running, host.name)
    client(running, lab)(f"node lead {host.name}")
    assert lab.leader() == host.name


# ------------------------------------------------------------------------------------------------------------- all tests


def client(program: Program, lab: TestLab) -> Callable[[str], str]:
    """Runs command lines with the `swarmctl` of this version."""
    return lambda line: program.swarmctl(lab.name, *shlex.split(line), timeout=300)


def version_of(program: Program) -> str:
    return program.python("from swarm.version import VERSION; print(VERSION)").strip()


def names_of(lab: TestLab) -> list[str]:
    return [host.name for host in lab.layout.hosts]


def versions(lab: TestLab) -> set[str]:
    return {node["description"]["engine_version"] for node in lab.nodes().values()}


def cluster(lab: TestLab) -> types_pb2.Cluster:
    return lab.ask(lambda stub: stub.GetCluster(control_pb2.GetClusterRequest(), timeout=10)).cluster


def findings(lab: TestLab) -> set[tuple[str, str]]:
    """The name and kind of all that `status` reports."""
    return {
        (each["name"], each["kind"]) for each in json.loads(lab.run("status", "--format", "json").stdout)["findings"]
    }


def contents(lab: TestLab, node: str = "") -> dict[str, Any]:
    """The specs of all objects, by kind and name."""
    found: dict[str, Any] = {}
    for kind in KINDS:
        for each in lab.json(kind, "ls", node=node):
            spec = each["service"]["spec"] if kind == "service" else each["spec"]
            found[f"{kind} {spec.get('name') or each['description']['hostname']}"] = spec
    return found


def switch(lab: TestLab, program: Program, *names: str) -> None:
    """Restarts hosts in another version, and waits until they are back."""
    restart(lab, program, *names)
    version = version_of(program)
    eventually(
        lambda: all(lab.nodes()[name]["description"]["engine_version"] == version for name in names), timeout=120
    )
    eventually(lab.managers_reachable, timeout=120)
    lab.wait_ready(timeout=120)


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


def fill(program: Program, lab: TestLab, directory: Path) -> None:
    """Makes objects of many kinds with the release's own client. The volume of `db` has moved, and has a copy."""
    run = client(program, lab)
    import_tiny(program, lab, directory)
    (directory / "text").write_text("kept")
    (directory / "Dockerfile").write_text("FROM tiny\nCOPY text /old\n")
    run("image pull --quiet --node w1 tiny")
    run(f"--node w1 image build --no-push -t unshared {directory}")
    run(f"cert issue --role admin ann -o {directory}/ann")
    run("node update --label-add zone=a w1")
    run("network create --driver overlay --label a=b back")
    run(f"secret create key {directory}/text")
    run(f"config create settings {directory}/text")
    run("volume create --label a=b data")
    run("service create --quiet --name job --mode replicated-job tiny /bin/true")
    run("service create --quiet --name yearly --mode replicated-job --schedule @yearly tiny")
    run(f"service create {QUICK} --name each --mode global tiny")
    settings = f"--update-parallelism 0 --replicas 3 --publish {PORT}:80 --env V=1 --network back --label a=b"
    settings += " --secret key --config settings --mount type=volume,source=data,target=/data"
    run(f"service create {QUICK} --name web {settings} tiny")
    run("service update --quiet --env-add V=2 web")
    for volume in volumes_on_hosts(lab):
        (volume / "rows").write_text(str(volume))
    run("volume create --copies 1 --every 5s orders")
    run(f"service create {QUICK} --name db --mount source=orders,target=/data tiny")
    (first,) = lab.running("db")
    (lab.host(first.node).state_directory / "volumes/orders/rows").write_text("moved")
    run(f"service move db {'m1' if first.node == 'w1' else 'w1'}")
    for text in (STACK.replace('"1"', '"0"'), STACK):
        (directory / "compose.yaml").write_text(text)
        run(f"stack deploy --quiet shop -c {directory}/compose.yaml")
    run("exec shop_db sh -c 'echo kept > /rows/first'")


def rows_of(lab: TestLab, service: str) -> str:
    return lab.inside(lab.wait_running(service, 1)[0].id, "/bin/busybox", "cat", "/data/rows").strip()


def state_of_shop(lab: TestLab) -> list[str]:
    """The version of its files, and its rows."""
    return lab.swarmctl("exec", "shop_db", "sh", "-c", "echo $V; busybox cat /rows/first").split()


def check_stack(previous: Program, lab: TestLab, file: Path) -> None:
    """The same files replace no task. Both clients release the stack, and it returns to its release from before the upgrade."""
    tasks, run = lab.running("shop_db"), client(previous, lab)
    lab.swarmctl("stack", "deploy", "-c", str(file), "shop")
    assert lab.running("shop_db") == tasks
    file.write_text(STACK.replace('"1"', '"2"'))
    run(f"stack deploy --rehearse -c {file} shop")
    assert state_of_shop(lab) == ["2", "kept"]
    lab.swarmctl("stack", "rollback", "shop")
    assert state_of_shop(lab) == ["1", "kept"]
    assert "current" in run("stack history shop")


def check_certificate(lab: TestLab, certificate: Path) -> None:
    """A certificate that the release has issued works until it is revoked."""
    remote = ("--host", f"{lab.layout.managers[0].address}:2378", "--tls", str(certificate))
    lab.swarmctl(*remote, "node", "ls")
    lab.swarmctl("cert", "revoke", certificate.name)
    assert "was revoked" in eventually(lambda: lab.refused(*remote, "node", "ls"))[1]


def check_copies(lab: TestLab) -> None:
    """A volume that the release has moved gets new copies. Its leftover is no rival, and it can go back there."""
    (task,) = lab.running("db")
    places = {host.name: host.state_directory / "volumes" for host in lab.layout.hosts}
    (left,) = [name for name, place in places.items() if (place / "orders").exists() and name != task.node]
    assert (places[task.node] / "orders/rows").read_text() == "moved"
    (places[task.node] / "orders/rows").write_text("upgraded")
    copies = [place / ".copies/orders/complete/content/rows" for place in places.values()]
    eventually(lambda: any(copy.exists() and copy.read_text() == "upgraded" for copy in copies), timeout=60)
    lab.swarmctl("service", "move", "db", left)
    assert rows_of(lab, "db") == "upgraded"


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


def check_encryption(lab: TestLab) -> None:
    """The networks and containers of the release are encrypted as they are."""
    containers = lab.containers()
    lab.swarmctl("swarm", "update", "--encrypted")
    with capture(lab) as seen:
        for host in lab.layout.hosts:
            eventually(lambda host=host: all(lab.get(host.name, PORT, "/") == "hello" for _ in range(3)), timeout=60)
    assert seen.ports and not seen.vxlan
    assert lab.containers() == containers
