"""An operator types random commands, never `--force` or `--yes`, while hosts fail and return. No confirmed write may be lost.

There is a program for each kind of storage. After each round all hosts return, and each service must run with its data.
The rounds go on for SWARM_TEST_MINUTES, and SWARM_TEST_SEED chooses the commands.
"""

import json
import math
import os
import random
import re
import subprocess
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from time import sleep

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually
from tests.support.write_journal import MOUNTED_AT, Judge, Owner, Promise, Rows, counted, missing, now

MINUTES = float(os.environ.get("SWARM_TEST_MINUTES", "2"))
SEED = int(os.environ.get("SWARM_TEST_SEED", "1"))
ROUND = 300.0  # seconds, at most
HOSTS = ("m2", "m3", "w1")  # one at a time fails; m1 answers the commands, and runs no tasks
OUTAGES = (5, 25, 55, 100, 100)  # seconds
COPIES = {"x-copies": {"count": 1, "every": "10s"}}
FAILS_OVER = {"x-copies": {"count": 1, "every": "10s", "failover": "30s"}}
SHARED = {"driver_opts": {"type": "none", "o": "bind", "device": "$HOSTS/file-server"}}
STEPS = {
    **dict.fromkeys(("update", "constrain", "fail"), 4),
    **dict.fromkeys(("scale", "move_service", "move_volume", "activate", "start", "deploy", "retire"), 3),
    **dict.fromkeys(("roll_back", "stop", "remove", "drain", "rename_service", "rename_volume"), 2),
    **dict.fromkeys(("roll_back_stack", "mount_project"), 1),
}


@dataclass
class Program:
    """An entry of a Compose file."""

    name: str
    stack: str
    source: str = "volume"  # a key of `volumes`, a directory of the host, or empty for an anonymous volume
    promise: Promise = field(default_factory=Promise)
    volume: dict[str, object] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    replicas: int = 1  # at most
    path: str = "/data"
    suffix: str = ""  # of its key

    @property
    def has_volume(self) -> bool:
        return self.source[:1].isalpha()

    def entry(self) -> dict[str, object]:
        facts = {"TASK": "{{.Task.ID}}", "SERVICE": "{{.Service.ID}}", "NODE": "{{.Node.Hostname}}"}
        # Replicas that know their slot would not join one volume.
        facts["SLOT"] = "any" if self.promise.owner is Owner.PROGRAM else "{{.Task.Slot}}"
        mounts = [f"{self.source}:{self.path}"] if self.source else [self.path] * (self.path != "/data")
        return {
            "image": "writer",
            "environment": {**facts, "PROGRAM": self.name, "DATA": self.path},
            "volumes": [f"$HOSTS/journal:{MOUNTED_AT}", *mounts],
            "deploy": {"replicas": self.replicas, "labels": self.labels, "update_config": {"monitor": "500ms"}},
        }


def programs() -> list[Program]:
    application, database = {"swarm.database": "false"}, {"swarm.database": "true"}
    return [
        Program("redis", "anonymous", "", Promise(Owner.SLOT, may_lose_after=60)),
        Program("blog", "shipped", "", Promise(Owner.NOBODY), path="/www"),
        # All hosts see the machine's files. The placeholder gives each one its own directory.
        Program("wiki", "directory", "$HOSTS/{{.Node.Hostname}}/pages", Promise(Owner.SLOT)),
        Program("gallery", "uploads", labels=application, replicas=2),
        Program("postgres", "database"),
        Program("mongo", "members", promise=Promise(Owner.SLOT_OF_SERVICE), labels=database, replicas=2),
        Program("etcd", "slots", promise=Promise(Owner.SLOT), volume={"name": "etcd-{{.Task.Slot}}"}, replicas=2),
        Program("mysql", "shared", promise=Promise(is_sole_writer=True), volume=SHARED),
        Program("mail", "copies", volume=COPIES),
        Program("ledger", "shop", "rows", Promise(may_lose_after=30), FAILS_OVER),
        Program("scans", "shop", "files", Promise(may_lose_after=30), FAILS_OVER, application),
        Program("ann", "idle", "ann"),
        Program("bob", "idle", "bob"),
    ]


class Operator:
    def __init__(self, lab: TestLab, directory: Path) -> None:
        self.lab, self.directory, self.rng = lab, directory, random.Random(SEED)
        self.programs = programs()
        self.busy = [each for each in self.programs if each.stack != "idle"]
        for name in ("journal", "file-server", "project"):
            (directory / name).mkdir()
        self.judge = Judge(directory / "journal", {each.name: each.promise for each in self.programs})
        self.log: list[str] = []
        self.violations: list[str] = []
        self.exit_codes = Counter[int]()
        self.failed, self.returns_at = "", math.inf
        self.is_cut = self.is_removed = False

    def tell(self, line: str) -> None:
        self.log.append(f"{now():.0f} {line.replace(str(self.directory), '…')}")
        print(self.log[-1], flush=True)

    def violated(self, what: str) -> None:
        self.violations.append(what)
        self.tell(f"VIOLATION: {what}")

    def run(self, *words: str, node: str = "") -> bool:
        """Whether the command has succeeded. It may be refused, or give up waiting."""
        self.tell(" ".join(words))
        try:
            done = self.lab.run(*words, node=node, timeout=180)
        except subprocess.TimeoutExpired:
            self.violated(f"`{' '.join(words)}` does not end")
            return False
        self.exit_codes[done.returncode] += 1
        if done.returncode:
            self.tell(f"    exit {done.returncode}: {' '.join(done.stderr.split())}")
        if "Traceback" in done.stderr:
            self.violated(done.stderr)
        return not done.returncode

    def change(self, *words: str) -> bool:
        """Mostly does not wait, so that changes overlap."""
        return self.run(*words, *self.rng.choice((["--detach"], ["--detach"], ["-q", "--wait-timeout=8s"])))

    def read_journal(self) -> None:
        for each in self.judge.violations():
            self.violated(each)

    def services(self, program: Program) -> list[str]:
        found = (name for name, summary in self.lab.services().items() if not summary["service"]["removing"])
        return sorted(name for name in found if name.startswith(f"{program.stack}_{program.name}"))

    def pick(self, among: list[Program] | None = None) -> tuple[Program, str]:
        """A program and its service, which may have been removed."""
        program = self.rng.choice(among or self.busy)
        return program, (self.services(program) or [f"{program.stack}_{program.name}"])[-1]

    def without_constraints(self, service: str) -> list[str]:
        summary = self.lab.services().get(service)
        placement = summary and summary["service"]["spec"]["task"]["placement"]
        return [f"--constraint-rm={each}" for each in (placement["constraints"] if placement else ())]

    # ------------------------------------------------------------------------------------------------------ services

    def update(self) -> None:
        order = self.rng.choice(([], [], ["--update-order=start-first"]))
        self.change("service", "update", f"--env-add=VERSION={len(self.log)}", *order, self.pick()[1])

    def constrain(self) -> None:
        service, new = self.pick()[1], f"node.hostname{self.rng.choice(('==', '!='))}{self.rng.choice(HOSTS)}"
        self.change("service", "update", *(self.without_constraints(service) or [f"--constraint-add={new}"]), service)

    def scale(self) -> None:
        """Without constraints, because they can give a new replica a volume of its own."""
        program, service = self.pick()
        count = self.rng.randint(0, program.replicas)
        if freed := self.without_constraints(service):
            self.change("service", "update", f"--replicas={count}", *freed, service)
        else:
            self.change("service", "scale", f"{service}={count}")

    def roll_back(self) -> None:
        service = self.pick()[1]
        self.change("service", "update", f"--env-add=VERSION={len(self.log)}", service)
        self.change("service", "rollback", *self.rng.choice(([], [], ["--to=1"])), service)

    def stop(self) -> None:
        self.change("service", "stop", self.pick()[1])

    def start(self) -> None:
        self.run("service", "start", "--detach", *(name for each in self.busy for name in self.services(each)))

    def remove(self) -> None:
        """Not one with anonymous volumes, because a new service does not get them."""
        program, service = self.pick([each for each in self.busy if each.source])
        if self.run("service", "rm", service) and self.rng.random() < 0.5:
            self.deploy(program.stack)

    def move_service(self) -> None:
        program, service = self.pick()
        slot = self.rng.choice(("", ".1", ".2")) if program.replicas > 1 else ""
        self.change("service", "move", service + slot, self.rng.choice(HOSTS))

    def move_volume(self) -> None:
        listed = self.lab.run("volume", "ls", "-q").stdout.split()
        names = [name for name in listed if ".before-" not in name and not name.startswith("anonymous.")]
        self.change("volume", "move", self.rng.choice(sorted(names) or ["none"]), self.rng.choice(HOSTS))

    # -------------------------------------------------------------------------------------------------------- stacks

    def deploy(self, stack: str = "") -> bool:
        stack = stack or self.rng.choice(self.busy).stack
        members = [each for each in self.programs if each.stack == stack]
        services = {each.name + each.suffix: each.entry() for each in members}
        volumes = {each.source: each.volume for each in members if each.has_volume}
        file = self.directory / "project" / "compose.yaml"
        file.write_text(json.dumps({"services": services, "volumes": volumes}).replace("$HOSTS", str(self.directory)))
        return self.run("stack", "deploy", "--detach", "--prune", "-c", str(file), stack)

    def deploy_with(self, program: Program, key: str, value: str) -> None:
        """The file keeps the change only if it is accepted."""
        before = getattr(program, key)
        self.tell(f"{program.name} gets the {key} {value}")
        setattr(program, key, value)
        if not self.deploy(program.stack):
            setattr(program, key, before)

    def rename_service(self) -> None:
        self.deploy_with(self.rng.choice(self.busy), "suffix", str(len(self.log)))

    def rename_volume(self) -> None:
        """Only where a service exists: without one, nothing tells that the new volume replaces another."""
        program = self.rng.choice([each for each in self.busy if each.has_volume])
        if self.services(program):
            self.deploy_with(program, "source", f"volume{len(self.log)}")

    def roll_back_stack(self) -> None:
        self.run("stack", "rollback", "--detach", self.rng.choice(self.busy).stack)

    def mount_project(self) -> None:
        project = self.directory / "project"
        (project / "Dockerfile").write_text("FROM web\nCOPY . /code\n")
        (project / "compose.yaml").write_text("services: {django: {build: ., volumes: ['.:/code']}}")
        if self.run("stack", "deploy", "--detach", "-c", str(project / "compose.yaml"), "project"):
            self.violated("a new service may write to the files of its image")

    # --------------------------------------------------------------------------------------------------------- hosts

    def drain(self) -> None:
        self.change("node", "drain", self.rng.choice(HOSTS))

    def activate(self) -> None:
        for name, node in self.lab.nodes().items():
            if name in HOSTS and node["spec"]["availability"] != "active":
                self.run("node", "update", "--availability=active", name)

    def fail(self, host: str = "") -> None:
        """A host that is named is switched off."""
        if self.failed:
            return
        self.failed, self.is_cut = host or self.rng.choice(HOSTS), not host and self.rng.random() < 0.5
        self.returns_at = now() + self.rng.choice(OUTAGES)
        self.tell(f"{self.failed} {'is cut off' if self.is_cut else 'loses power'}")
        self.judge.outages[self.failed].append([now(), math.inf])
        (self.lab.cut if self.is_cut else self.lab.kill)(self.failed)

    def remove_node(self) -> None:
        """As `status` says, only if its host is off."""
        if not self.failed or self.is_cut or self.is_removed:
            return
        eventually(lambda: self.lab.state(self.failed) == "down")
        if self.failed.startswith("m"):
            self.run("node", "demote", self.failed)
        self.is_removed = self.run("node", "rm", self.failed)

    def retire(self) -> None:
        """Removes the host that is off, or else another one, also if its drain has not ended."""
        if not self.failed:
            self.activate()
            host = self.rng.choice(HOSTS)
            self.run("node", "drain", "-q", f"--wait-timeout={self.rng.choice((5, 45, 45))}s", host)
            self.fail(host)
        self.remove_node()

    def bring_back(self) -> None:
        if not (host := self.failed):
            return
        self.tell(f"{host} returns")
        (self.lab.heal if self.is_cut else self.lab.start)(host)
        if self.is_removed:
            self.join(host)
        eventually(lambda: self.lab.state(host) == "ready", timeout=120)
        if host.startswith("m"):
            if not self.lab.nodes()[host].get("manager_status"):
                self.run("node", "promote", host)
            eventually(self.lab.managers_reachable, timeout=120)
        self.judge.outages[host][-1][1] = now()
        self.failed, self.returns_at, self.is_removed = "", math.inf, False

    def join(self, host: str) -> None:
        token = self.lab.swarmctl("swarm", "join-token", "-q", "worker").strip()
        addresses = f"--advertise-addr={self.lab.host(host).address}", self.lab.host("m1").address
        eventually(lambda: self.run("swarm", "join", "--token", token, *addresses, node=host), period=3)

    # -------------------------------------------------------------------------------------------------------- rounds

    def play(self, seconds: float) -> None:
        self.run("service", "rm", "idle_ann", "idle_bob")
        end = now() + seconds
        while now() < end:
            if now() > self.returns_at:
                self.bring_back()
            getattr(self, self.rng.choices(list(STEPS), list(STEPS.values()))[0])()
            sleep(self.rng.choice((0, 1, 2, 4)))
            self.read_journal()

    def recover(self) -> None:
        self.bring_back()
        self.activate()
        for program in self.busy:
            for service in self.services(program):
                if freed := self.without_constraints(service):
                    self.run("service", "update", "--detach", *freed, service)
        for stack in sorted({each.stack for each in self.programs}):
            self.deploy(stack)
        self.start()
        for program in self.programs:
            self.expect(lambda program=program: self.check_runs(program), timeout=180)
        self.expect(self.check_status, timeout=60)

    def expect(self, check: Callable[[], None], timeout: float) -> None:
        try:
            eventually(lambda: check() is None, timeout=timeout, period=1)
        except AssertionError as error:
            self.violated(f"{error.__cause__}\n{self.lab.run('status').stdout}")

    def check_runs(self, program: Program) -> None:
        service = f"{program.stack}_{program.name}{program.suffix}"
        tasks = self.lab.running(service)
        assert len(tasks) == program.replicas, f"{service} does not run although all hosts are back"
        self.read_journal()
        for task in tasks:
            writer = self.judge.writers[task.id]
            expected = dict(self.judge.confirmed(writer))
            found = counted(self.lab.inside(task.id, "sh", "-c", f"wc -l {program.path}/*.rows").split())
            assert writer.written and not missing(expected, found), f"{writer} lacks {missing(expected, found)}"

    def check_status(self) -> None:
        """It must name the anonymous volumes with the files that a slot no longer has."""
        self.read_journal()
        named: Rows = {}
        for name in re.findall(r"[\w.]+\.anonymous-[\w.-]+\w", self.lab.run("status").stdout):
            for file in self.lab.layout.state_directory.glob(f"*/volumes/{name}/**/*.rows"):
                named[file.stem] = max(named.get(file.stem, 0), len(file.read_text()))
        for loss in self.judge.losses:
            assert loss.writer.program != "redis" or not missing(loss.rows, named), f"nothing names {loss}"
        *earlier, current = (each for each in self.judge.writers.values() if each.program == "blog" and each.written)
        if own := {each.id for each in earlier if each.service == current.service}:
            assert own & named.keys(), f"nothing names what the tasks before {current} wrote"

    def summary(self) -> str:
        writers, codes = self.judge.writers.values(), dict(sorted(self.exit_codes.items()))
        return (
            f"seed {SEED}: {self.exit_codes.total()} commands with the exit codes {codes}, "
            f"{sum(map(len, self.judge.outages.values()))} outages, {len(writers)} tasks, "
            f"{sum(each.written for each in writers)} writes, "
            f"allowed losses of {[each.writer.program for each in self.judge.losses]}, {len(self.violations)} violations"
        )


def test_no_ordinary_command_loses_a_write(provide_web_image: Callable[[TestLab], None], tmp_path: Path) -> None:
    with temporary_lab(3, 1) as lab:
        provide_web_image(lab)
        command = json.dumps(["sh", f"{MOUNTED_AT}/program"])
        (tmp_path / "Dockerfile").write_text(f"FROM web\nVOLUME /data\nSTOPSIGNAL SIGTERM\nCMD {command}\n")
        lab.swarmctl("image", "build", "-t", "writer", str(tmp_path), timeout=180)
        lab.swarmctl("node", "update", "--availability=drain", "m1")
        operator, rounds = Operator(lab, tmp_path), math.ceil(MINUTES * 60 / ROUND)
        try:
            operator.recover()
            end = now() + MINUTES * 60
            for left in range(rounds, 0, -1):
                operator.play((end - now()) / left)
                operator.recover()
        finally:
            operator.tell(operator.summary())
    assert not operator.violations, "\n".join((*operator.violations, *operator.log))
