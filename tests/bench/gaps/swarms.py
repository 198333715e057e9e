"""Our swarm and Docker's, with what the scenarios of bad links need besides a `Subject`."""

import asyncio
import contextlib
import os
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from orchestrator.lab import faults
from orchestrator.lab import lab as labs
from orchestrator.lab.links import End, Link
from tests.bench.docker_swarm import REGISTRY, DockerSwarm
from tests.bench.ours import Ours
from tests.bench.reporting import say
from tests.bench.subject import TIMEOUT, wait
from tests.support.lab import TestLab, isolate
from tests.support.waiting import eventually


class Host(NamedTuple):
    name: str  # as `Subject.heal` takes it
    address: str
    link: Link

    @property
    def namespace(self) -> str:
        return self.link[1].namespace


class OurSwarm(Ours):
    """It has no registry, so images travel between its hosts."""

    def _start(self) -> TestLab:
        layout = asyncio.run(labs.up(f"g{os.getpid()}", *self._size, say, with_registry=False))
        lab = TestLab(layout, forks=False)
        isolate(lab, *(host.name for host in layout.hosts))
        return lab

    def hosts(self) -> list[Host]:
        """The managers come first."""
        layout = self.lab.layout
        return [Host(host.name, host.address, faults.link_of(layout, host)) for host in layout.hosts]

    def command(self, *words: str) -> str:
        return self.lab.swarmctl(*words, node=self._node(), timeout=TIMEOUT)

    def start(self, service: str, *arguments: str) -> None:
        self.command("service", "create", "--detach", "--stop-signal=KILL", f"--name={service}", *arguments)

    def create(self, service: str, replicas: int, *, network: str = "") -> None:
        """It resolves the image, because workers get the swarm's own images only that way."""
        networks = [f"--network={network}"] if network else []
        self.start(service, f"--replicas={replicas}", *networks, self.image, "/bin/sleep", "100000")

    def publishing(self, port: int) -> str:
        return f"--publish={port}:80"

    def entrances(self) -> Sequence[Host]:
        """The hosts at which a client tries a published port."""
        return self.hosts()[:1]

    def places(self, service: str) -> dict[str, Host]:
        """The host of each running task."""
        hosts, nodes = {host.name: host for host in self.hosts()}, self._nodes()
        names = {node.id: node.description.hostname for node in nodes}
        return {task.id: hosts[names[task.node_id]] for task in self._tasks(service) if task.node_id in names}

    def only_on(self, host: Host) -> str:
        return f"--constraint=node.hostname=={host.name}"

    @contextlib.contextmanager
    def offering(self, archive: Path, name: str) -> Iterator[str]:
        """Makes an image that only the first host has, and yields its name."""
        self.command("image", "import", "--quiet", str(archive), name)
        yield name

    def boot(self, host: Host) -> None:
        self.lab.start(host.name)
        isolate(self.lab, host.name)

    def keep_one_manager(self) -> None:
        first, *others = (host.name for host in self.lab.layout.managers)
        self.lab.lead(first)
        self.command("node", "demote", *others)


class DockersSwarm(DockerSwarm):
    """Its routing mesh needs IPVS, which not every kernel has. So clients try all hosts, as a perfect mesh would."""

    def hosts(self) -> list[Host]:
        switch = self._switch
        return [
            Host(str(i), switch.address(i), (End(f"{switch.prefix}sw", f"port{i}"), End(switch.namespace(i), "eth0")))
            for i in switch.hosts
        ]

    def start(self, service: str, *arguments: str) -> None:
        options = "--detach", "--no-resolve-image", "--stop-signal=KILL", *self._service_options
        self.docker(self._manager(), "service", "create", *options, f"--name={service}", *arguments)

    def publishing(self, port: int) -> str:
        return f"--publish=mode=host,published={port},target=80"

    def entrances(self) -> Sequence[Host]:
        return self.hosts()[self._managers :]

    def places(self, service: str) -> dict[str, Host]:
        hosts = {self._node_id(host): host for host in self.hosts()}
        return {task["ID"]: hosts[task["NodeID"]] for task in self._tasks(service)}

    def only_on(self, host: Host) -> str:
        return f"--constraint=node.id=={self._node_id(host)}"

    @contextlib.contextmanager
    def offering(self, archive: Path, name: str) -> Iterator[str]:
        with self.registry():
            self.docker(1, "import", str(archive), f"{REGISTRY}/{name}")
            self.docker(1, "push", f"{REGISTRY}/{name}")
            yield f"{REGISTRY}/{name}"

    def keep_one_manager(self) -> None:
        for host in self.hosts()[1 : self._managers]:
            node = self._node_id(host)
            self.docker(1, "node", "demote", node)
            wait(partial(self._is_worker, node), f"{self.name}: demoted")

    def _is_worker(self, node: str) -> bool:
        found = self._get(1, f"/nodes/{node}")
        return found is not None and "ManagerStatus" not in found

    def _node_id(self, host: Host) -> str:
        """Docker gives no answer while that manager looks for its leader."""
        return str(eventually(partial(self._get, int(host.name), "/info"), timeout=TIMEOUT)["Swarm"]["NodeID"])


Swarm = OurSwarm | DockersSwarm
