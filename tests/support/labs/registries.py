"""Runs a registry on a lab's manager, and commands beside the lab's own registry."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from orchestrator.lab import hosts
from tests.support.lab import TestLab
from tests.support.waiting import eventually

REGISTRY = "127.0.0.1:5000"


def beside_registry(lab: TestLab) -> tuple[str, ...]:
    return "nsenter", f"--net=/run/netns/lab-{lab.name}-switch"


@contextmanager
def registry_on_manager(lab: TestLab, directory: Path) -> Iterator[None]:
    storage = f"storage: {{filesystem: {{rootdirectory: {directory / 'data'}}}}}"
    (directory / "registry.yml").write_text(f"version: 0.1\n{storage}\nhttp: {{addr: '{REGISTRY}'}}\n")
    log, command = directory / "registry.log", ["docker-registry", "serve", str(directory / "registry.yml")]
    registry = hosts.spawn(command, namespace=lab.host("m1").namespace_path, log=log)
    try:
        eventually(lambda: "listening on" in log.read_text())
        yield
    finally:
        registry.kill()
        registry.wait()
