"""The real cosign and a real registry, on the loopback of a host that has no route out."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.examples import EXAMPLES
from tests.support.lab import SWARMCTL, TestLab, isolate, temporary_lab
from tests.support.programs import program
from tests.support.waiting import eventually

REGISTRY = "127.0.0.1:5000"
APP = f"{REGISTRY}/shop/app"
OFFLINE = "--use-signing-config=false --tlog-upload=false"


@dataclass
class Host:
    lab: TestLab
    directory: Path
    registry: subprocess.Popen[bytes]

    def shell(self, line: str) -> None:
        """The line must succeed, unless it ends with `# refused: TEXT`."""
        path = f"{program('cosign', 'cosign').parent}:{SWARMCTL.parent}:{os.environ['PATH']}"
        environment = {"PATH": path, "HOME": str(self.directory), "SWARM_LAB": self.lab.name}
        environment |= {"REGISTRY": REGISTRY, "COSIGN_PASSWORD": ""}
        done = subprocess.run(
            inside(self.lab, "sh", "-c", line),
            cwd=self.directory,
            env=environment,
            input="",
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        refusal = line.partition("# refused: ")[2]
        assert bool(done.returncode) == bool(refusal) and refusal in done.stderr, f"{line}\n{done.stderr}"

    def push(self, tag: str) -> None:
        self.lab.import_busybox(f"{APP}:{tag}", "sleep", tag)
        self.lab.swarmctl("image", "push", f"{APP}:{tag}")


def inside(lab: TestLab, *command: str) -> list[str]:
    return ["nsenter", f"--net={lab.host('m1').namespace_path}", *command]


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    settings, log = tmp_path / "registry.yml", tmp_path / "registry.log"
    settings.write_text(f"version: 0.1\nstorage: {{inmemory: {{}}}}\nhttp: {{addr: '{REGISTRY}'}}\n")
    with temporary_lab(1, 0, with_registry=False) as lab, log.open("wb") as output:
        isolate(lab, "m1")
        command = inside(lab, "env", "OTEL_TRACES_EXPORTER=none", "docker-registry", "serve", str(settings))
        with subprocess.Popen(command, stdout=output, stderr=output) as registry:
            try:
                eventually(lambda: "listening on" in log.read_text())
                yield Host(lab, shutil.copytree(EXAMPLES / "signed", tmp_path / "example"), registry)
            finally:
                registry.kill()


def test_the_example_runs_only_when_signed_and_the_audit_log_shows_it(host: Host) -> None:
    host.push("1")
    for line in (host.directory / "README.md").read_text().splitlines():
        if line.startswith("$ "):
            host.shell(line[2:])
    host.lab.wait_running("signed_app", 1)
    records = host.lab.swarmctl("audit", "--filter", "action=stack", "--format", "{{.Type}} {{.Action}} {{.Name}}")
    assert records.splitlines() == ["refusal stack deploy signed", "change stack deploy signed"]


def test_no_way_in_skips_a_rule_and_scaling_needs_no_registry(host: Host) -> None:
    lab, run = host.lab, ("run", "--rm", "--network", "none")

    def create(name: str, image: str) -> tuple[str, ...]:
        return "service", "create", "--stop-grace-period", "1ms", "--name", name, image, "/bin/sleep", "1d"

    for tag in ("good", "foreign", "attested"):
        host.push(tag)
    host.shell("cosign generate-key-pair && cosign generate-key-pair --output-key-prefix other")
    host.shell(f"cosign sign --key cosign.key {OFFLINE} --new-bundle-format=false {APP}:good")
    host.shell(f"cosign sign --key other.key {OFFLINE} {APP}:foreign")
    host.shell(f"echo {{}} >scan && cosign attest --key cosign.key {OFFLINE} --predicate scan {APP}:attested")
    lab.swarmctl(*create("old", f"{APP}:foreign"))
    for name in (APP, "own"):
        lab.swarmctl("trust", "add", "--key", str(host.directory / "cosign.pub"), name)
    eventually(lambda: "has the wrong signer" in " ".join(lab.run("status").stdout.split()))
    assert "has the wrong signer" in lab.refused(*create("new", f"{APP}:foreign"))[1]
    assert "is not signed" in lab.refused(*create("new", f"{APP}:attested"))[1]
    lab.swarmctl(*run, "--pull", "always", f"{APP}:good", "/bin/sleep", "0")
    lab.swarmctl(*create("good", f"{APP}:good"))

    for name in (f"{APP}:good", "own"):
        lab.swarmctl("image", "tag", f"{APP}:attested", name)
    assert "is not signed as this host has it" in lab.refused(*run, f"{APP}:good", "/bin/sleep", "0")[1]
    assert "built or loaded in the swarm" in lab.refused(*create("new", "own"))[1]

    host.registry.kill()
    host.registry.wait()
    assert "registry is unreachable" in lab.refused(*create("new", f"{APP}:attested"))[1]
    lab.swarmctl("service", "scale", "good=2", "old=2")
    assert set(lab.services()) == {"good", "old"}
