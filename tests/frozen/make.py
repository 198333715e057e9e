"""Runs a release in a lab, and freezes what it stores. As root: `python -m tests.frozen.make LEVEL`.

The level must be in `RELEASES`, and `story` should use what is new in it. Releases run with the libraries of this
environment. Those up to level 5 also need `pip install immutables pynacl backports-tarfile`.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

from orchestrator.lab.layout import load
from tests.frozen.data import HOSTS, archive_of
from tests.frozen.story import Story
from tests.support.lab import TestLab
from tests.support.releases import Program
from tests.support.waiting import eventually

# These names get into the data, so they are the same on every machine.
LAB = "frozen"
WORK = Path("/var/tmp/frozen")
# Patterns of rsync. The files of containers describe the machine.
LEFT_OUT = ("/images/", "/images-*/", "/build-*", "/logs", "/crun", "/containers", "rootfs", "raft.replaced")
LEFT_OUT += ("/engine/containers/*/*/", "/engine/containers/*/log*")
# The first level that has each list.
LISTS = {
    "node ls": 1,
    "network ls": 1,
    "service ls": 1,
    "secret ls": 3,
    "config ls": 3,
    "volume backups orders": 4,
    "--node w1 ps --all": 4,
    "team ls": 6,
    "user ls": 6,
    "provider ls": 6,
    "trust ls": 6,
    "plugin ls": 6,
    "source ls": 7,
}
# Runs in the release. It prints all objects of a snapshot file.
READER = """
import importlib, json, pathlib, sys
from google.protobuf.json_format import MessageToDict

level, path = int(sys.argv[1]), pathlib.Path(sys.argv[2])
core = "orchestrator.core" if level > 10 else "orchestrator"
recovery, persistence = (importlib.import_module(f"{core}.{name}") for name in ("raft.recovery", "store.persistence"))
snapshot = persistence.load(recovery.inspect(path).index, recovery.state_of(path))[0]
objects = {}
for each in persistence._ordered(snapshot):
    objects.setdefault(persistence.kind_of(each).name.lower(), {})[each.id] = MessageToDict(
        each, preserving_proto_field_name=True
    )
print(json.dumps(objects))
"""


def make(level: int) -> None:
    program = Program.of(level, WORK / "release")
    program.environment["DOCKER_CONFIG"] = str(WORK)  # in place of the logins of this machine
    (WORK / "config.json").write_text("{}")
    try:
        program.swarmctl(LAB, "lab", "up", "--name", LAB, "--managers", "1", "--workers", "3", timeout=300)
        layout = load(LAB)
        assert layout is not None
        for host in layout.hosts:  # the story names servers that do not exist
            subprocess.run(["ip", "-n", host.namespace, "route", "replace", "unreachable", "default"], check=True)
        story = Story(level, program, TestLab(layout), WORK)
        story.play()
        eventually(lambda: _collect(story, WORK / "collected"), timeout=120)
    finally:
        program.swarmctl(LAB, "lab", "down", "--name", LAB, timeout=300)
    archive = archive_of(level)
    subprocess.run(["tar", "-C", WORK / "collected", "--sparse", "--sort=name", "-cJf", archive, "."], check=True)
    print(f"{archive.name}: {archive.stat().st_size // 1024} KiB")


def _collect(story: Story, target: Path) -> bool:
    """Copies the files of the running swarm. Returns False if an object changed meanwhile, so that they may not agree."""
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir()
    objects = _save(story, target / "snapshot")
    listed = {line: story.listed(line) for line, since in LISTS.items() if story.level >= since}
    names = " ".join(each["spec"]["name"] for each in objects["service"].values())
    listed["service ps"] = story.listed(f"service ps {names}")
    for name, content in (("objects.json", objects), ("listed.json", listed)):
        (target / name).write_text(json.dumps(content, indent=1, sort_keys=True))
    for host in HOSTS:
        _copy(story.lab.host(host).state_directory, target / host)
    if (WORK / "backups").exists():
        _copy(WORK / "backups", target / "backups")
    return not any(target.glob("backups/**/locks/*")) and _save(story, WORK / "later") == objects


def _save(story: Story, path: Path) -> Any:
    """Saves a snapshot, and returns its objects."""
    path.unlink(missing_ok=True)
    story.run(f"swarm snapshot save {path}")
    return json.loads(story.program.python(READER, str(story.level), str(path)))


def _copy(source: Path, target: Path) -> None:
    """The log ends with many reserved zeros, which become a hole."""
    left_out = [f"--exclude={pattern}" for pattern in LEFT_OUT]
    subprocess.run(["rsync", "--archive", "--sparse", *left_out, f"{source}/", target], check=True)


def main() -> None:
    if socket.gethostname() != LAB:  # restic stores the host's name
        script = f'hostname {LAB} && exec "$@"'
        os.execvp("unshare", ["unshare", "--uts", "sh", "-c", script, "sh", sys.executable, *sys.orig_argv[1:]])
    WORK.mkdir()
    try:
        make(int(sys.argv[1]))
    finally:
        shutil.rmtree(WORK)


if __name__ == "__main__":
    main()
