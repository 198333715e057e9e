"""A lab of one host with a registry, in which the real `cosign` signs images."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.examples import EXAMPLES
from tests.support.lab import SWARMCTL, TestLab, isolate, temporary_lab
from tests.support.labs.registries import REGISTRY
from tests.support.programs import program
from tests.support.waiting import eventually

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
