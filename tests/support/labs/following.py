"""Lets a lab follow an application in a Git repository, and waits for its deployments."""

import shutil
import subprocess
from typing import Any

from orchestrator.lab.quickstart import BUSYBOX
from tests.support.gitea import PASSWORD, Gitea, Repository
from tests.support.lab import TestLab
from tests.support.waiting import eventually

CONSOLE = "console.example.test"
LONG = 180.0  # seconds
DOCKERFILE = "FROM scratch\nCOPY busybox /bin/busybox\nCOPY version /version\n"
COMPOSE = """
x-common: &common
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 300ms}, rollback_config: {monitor: 300ms}}
services:
  web: {<<: *common, build: ., command: [/bin/busybox, sleep, 1d]}
  db: {<<: *common, image: base, command: [/bin/busybox, sleep, 1d]}
"""


def application(server: Gitea, name: str, directory: str = ".") -> Repository:
    made = server.repository(name)
    (made.directory / directory).mkdir(exist_ok=True)
    shutil.copy(BUSYBOX, made.directory / directory / "busybox")
    files = {"Dockerfile": DOCKERFILE, "compose.yaml": COMPOSE, "version": "A"}
    made.push({f"{directory}/{file}": text for file, text in files.items()})
    return made


def follow(lab: TestLab, repository: Repository, *flags: str) -> subprocess.CompletedProcess[str]:
    arguments = (repository.https_url, *repository.https_flags, "--interval=1h", *flags)
    return lab.run("stack", "follow", *arguments, stdin=PASSWORD, timeout=LONG)


def status_of(lab: TestLab, stack: str) -> dict[str, Any]:
    return dict(lab.json("source", "inspect", stack)[0]["status"] or {})


def wait_for(lab: TestLab, stack: str, commit: str, state: str) -> None:
    def check() -> bool:
        status = status_of(lab, stack)
        assert (status["deployments"][0]["commit"], status["deployments"][0]["state"].lower()) == (commit, state), (
            status
        )
        return True

    eventually(check, timeout=LONG)
