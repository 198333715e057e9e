"""`doctor --full`, from a machine that has only a certificate. Each check meets its fault, and nothing stays behind."""

import json
import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from orchestrator.cli.commands.system.acceptance.results import Check
from tests.support import faulty_runtime
from tests.support.cli.reports import files_of
from tests.support.https.pebble import running_pebble
from tests.support.lab import SWARMCTL, TestLab, isolate, temporary_lab
from tests.support.labs.hosts import run_in
from tests.support.waiting import eventually

DOMAIN = "shop.example.com"
HOSTS = ("m1", "w1", "w2", "w3")


@dataclass
class Swarm:
    lab: TestLab
    directory: Path
    client: dict[str, str]

    def doctor(self, *flags: str) -> subprocess.CompletedProcess[str]:
        command = [SWARMCTL, "doctor", "--full", *flags]
        done = subprocess.run(command, env=self.client, capture_output=True, text=True, timeout=600, check=False)
        print(done.stdout, done.stderr)
        assert "Traceback" not in done.stderr and "Warning" not in done.stderr
        return done

    def failures(self, *flags: str) -> dict[str, str]:
        """Problem and advice by `CHECK NODE`, without those of the plain `doctor`."""
        done = self.doctor("--format=json", *flags)
        assert done.returncode == 1
        failed = [each for each in map(json.loads, done.stdout.splitlines()) if each["Outcome"] == "failed"]
        assert all(each["Problem"] and each["Advice"] for each in failed)
        return {
            f"{each['Check']} {each['Node']}".strip(): f"{each['Problem']}; {each['Advice']}"
            for each in failed
            if each["Check"] != "host"
        }

    @contextmanager
    def faulty(self, **faults: str) -> Iterator[None]:
        files = {self.directory / str(self.lab.host(name).namespace_path.stat().st_ino): name for name in faults}
        for file, name in files.items():
            file.write_text(faults[name])
        try:
            yield
        finally:
            for file in files:
                file.unlink()

    @contextmanager
    def dropping(self, host: str, family: str, packets: str) -> Iterator[None]:
        namespace, table = self.lab.host(host).namespace, f"table {family} fault"
        run_in(
            namespace, "nft", f"{table} {{ chain c {{ type filter hook prerouting priority -300; {packets} drop; }}; }}"
        )
        try:
            yield
        finally:
            run_in(namespace, "nft", f"delete {table}")

    def is_clean(self) -> bool:
        lab = self.lab
        lists = [lab.swarmctl(kind, "ls") for kind in ("stack", "service", "network", "secret", "volume", "route")]
        lists += [lab.swarmctl("image", "ls", node=name) for name in HOSTS]
        lists += [str(path) for path in lab.layout.state_directory.glob("*/volumes*/**/*doctor*")]
        left = "\n".join(text for text in lists if "doctor" in text)
        assert not left and not lab.containers(), left
        return True


@pytest.fixture(scope="module")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Swarm]:
    directory = tmp_path_factory.mktemp("doctor")
    faulty_runtime.install(directory)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
        with (
            temporary_lab(1, 3, disks=True) as lab,
            running_pebble(tmp_path_factory.mktemp("pebble"), lab.layout.gateway) as pebble,
        ):
            isolate(lab, *HOSTS)
            settings = {"directory": pebble.directory, "ca": pebble.ca_file, "resolver": pebble.resolver}
            lab.swarmctl("swarm", "update", *(f"--acme-{name}={value}" for name, value in settings.items()))
            pebble.dns("add-a", DOMAIN, addresses=[lab.host("m1").address])
            lab.run("secret", "create", "vault", "-", stdin="RESTIC_PASSWORD=planted\n").check_returncode()
            lab.import_busybox("base", "busybox")
            yield Swarm(lab, directory, lab.outside(directory / "laptop", "m1"))


def test_a_healthy_swarm_passes_all_and_the_report_says_so(swarm: Swarm, tmp_path: Path) -> None:
    def images() -> list[set[str]]:
        return [set(swarm.lab.swarmctl("image", "ls", "-q", node=name).split()) for name in HOSTS]

    lab = swarm.lab
    lab.swarmctl(
        "service", "create", "--quiet", "--name=shop", "--mode=global", "--init", "base", "busybox", "sleep", "1d"
    )
    production = set(lab.running("shop"))
    before, report = images(), tmp_path / "report"
    asked = ("--pull=base", f"--certificate={DOMAIN}", f"--backup-to={tmp_path}", "--backup-secret=vault")
    assert swarm.doctor(*asked, "--timeout=1m", f"--report={report}").returncode == 0
    files = files_of(report)
    results = json.loads(files["checks.json"])["results"]
    assert [each for each in results if each["outcome"] != "passed"] == []
    assert {each["check"] for each in results} == set(Check)
    assert "planted" not in str(files)
    assert set(lab.running("shop")) == production and images() == before
    lab.swarmctl("service", "rm", "shop")
    eventually(lambda: not lab.containers())
    assert swarm.is_clean()


def test_faults_of_hosts_and_closed_ports(swarm: Swarm, tmp_path: Path) -> None:
    asked = ("--pull=absent", f"--certificate={DOMAIN}", f"--backup-to={tmp_path}/absent", "--backup-secret=vault")
    with (
        swarm.faulty(m1="update", w1="logs secret privileges limits volume nat", w2="exec", w3="empty"),
        swarm.dropping("m1", "inet", 'iifname "eth0" tcp dport { 80, 443, 8099 }'),
    ):
        failed = swarm.failures(*asked, "--port=8099")
    assert set(failed) == {
        *(f"{check} w1" for check in ("logs", "secret", "security", "limits", "disk", "dns", "virtual-ip")),
        *(f"pull {name}" for name in HOSTS),
        *("exec w2", "published-port m1", "route m1", "update", "volume-move", "certificate", "backup"),
    }
    assert "memory, CPU, process" in failed["limits w1"] and ":8099" in failed["published-port m1"]
    assert failed["published-port m1"].endswith("nft insert rule inet fault c tcp dport 8099 accept")
    assert "was lost" in failed["update"] and "on w3 lacks its data" in failed["volume-move"]
    assert swarm.is_clean()


def test_faults_between_hosts_and_a_killed_client(swarm: Swarm) -> None:
    with subprocess.Popen([SWARMCTL, "doctor", "--full", "--timeout=6s", "w3"], env=swarm.client) as killed:
        try:
            eventually(swarm.lab.containers, timeout=120)
        finally:
            killed.kill()
    with (
        swarm.faulty(**dict.fromkeys(HOSTS, "rsync")),
        swarm.dropping("w1", "inet", "udp dport 4789 meta length > 1300"),
        swarm.dropping("w3", "bridge", 'iifname "sx*" tcp dport 80'),
    ):
        failed = swarm.failures()
    assert set(failed) == {"tcp w1", "tcp w2", "volume-copy"}
    assert "MTU" in failed["tcp w1"] and "no TCP connection to w3" in failed["tcp w2"]
    assert "within 30 s: " in failed["volume-copy"], "the node's own reason follows"
    eventually(swarm.is_clean, timeout=240, period=5)


def test_nodes_that_cannot_take_part_never_pass(swarm: Swarm) -> None:
    lab = swarm.lab
    lab.swarmctl("node", "update", "--availability=drain", "w3")
    lab.swarmctl("lab", "break", "tunnel-tcp", "w1")
    lab.swarmctl("lab", "break", "hung-disk", "w2")
    try:
        done = swarm.doctor()
    finally:
        for name in ("w1", "w2"):
            lab.swarmctl("lab", "heal", name)
    said = " ".join(done.stdout.split())
    assert done.returncode == 1 and "start not checked on w3: the node is drained" in said
    assert "start failed on w2" in said and "tcp passed" not in said and "exec not checked" in said
    eventually(swarm.is_clean, timeout=600, period=5)


def test_a_host_that_dies_during_the_checks_keeps_nothing(swarm: Swarm) -> None:
    lab = swarm.lab
    lab.wait_ready(timeout=240)
    with ThreadPoolExecutor(1) as pool:
        doctor = pool.submit(swarm.doctor, "--timeout=10s", "w1", "w2")
        eventually(lambda: "Running" in lab.swarmctl("node", "ps", "w1"), timeout=120)
        lab.kill("w1")
        assert doctor.result().returncode == 1 and "on w1" in doctor.result().stdout
    lab.start("w1")
    isolate(lab, "w1")
    eventually(swarm.is_clean, timeout=600, period=5)
