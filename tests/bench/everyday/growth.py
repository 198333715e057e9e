"""How the agents' CPU time for one service grows with the other containers. Docker has no part in this.

Each service has one container, and all share one overlay. A third publish a port. Each container has just called its neighbour.
"""

import socket
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from orchestrator.lab import hosts
from tests.bench.everyday.inputs import BASE, Inputs
from tests.bench.everyday.network import PORT, TIMEOUT, inside
from tests.bench.everyday.rows import FEW, GROWTH, Result, Run, Step, Turn, running
from tests.bench.everyday.sides import MANAGER, Side
from tests.bench.idle import cpu_seconds
from tests.bench.subject import wait

SMALL = 10
AIM = 2
REST = 1.5  # seconds in which the agents finish what they do in the background
_OPERATIONS = {
    "create": f"service create --stop-signal KILL --update-monitor 1s --name one$n --network crowd_default {BASE} httpd -f",
    "update": "service update --force one$n",
    "rm": "service rm one$n",
}


def growth(inputs: Inputs) -> Iterator[Step]:
    yield _Growth(inputs, inputs.sized(300))


@dataclass(frozen=True)
class _Growth:
    inputs: Inputs
    large: int

    def run(self, ours: Side, docker: Side) -> Iterator[Result]:
        few, many = (self._among(count, ours) for count in (min(SMALL, self.large), self.large))
        for verb in _OPERATIONS:
            name = f"`service {verb}` among {self.large} containers ÷ among {min(SMALL, self.large)}"
            yield Result(name, GROWTH, AIM, many[verb], few[verb])

    def _among(self, count: int, side: Side) -> dict[str, list[Run]]:
        ports = [{} if number % 3 else {"ports": [f"{20_000 + number}:{PORT}"]} for number in range(count)]
        self.inputs.write_stack("crowd.yaml", [{"command": "httpd -f", **own} for own in ports], "10.78.0.0/20")
        turn = Turn(side, side.hosts[MANAGER])
        turn.docker("stack deploy --detach=true -c $in/crowd.yaml crowd")
        wait(lambda: running(count, "crowd")(turn), f"{count} containers run", 600)
        time.sleep(REST)
        runs = defaultdict(list)
        for number in range(FEW):
            _call_neighbours(side)
            for verb in _OPERATIONS:
                runs[verb].append(_measure(Turn(side, turn.host, number), verb))
        return runs


def _call_neighbours(side: Side) -> None:
    network = side.hosts[MANAGER].get("/networks/crowd_default")["Id"]
    addresses = [
        one["Addr"].partition("/")[0]
        for service in side.hosts[MANAGER].get("/services")
        for one in service["Endpoint"]["VirtualIPs"]
        if one["NetworkID"] == network
    ]
    for host in side.hosts:
        for container in host.get("/containers/json"):
            pid = host.get(f"/containers/{container['Id']}/json")["State"]["Pid"]
            with inside(Path(f"/proc/{pid}/ns/net")) as thread:
                thread.submit(socket.create_connection, (addresses.pop(), PORT), TIMEOUT).result().close()


def _measure(turn: Turn, verb: str) -> Run:
    """`swarmctl` waits for the result. To poll a host's containers instead would cost more on a crowded host.

    The CPU time leaves out what the agents use in as long a time of doing nothing.
    """
    assert turn.side.lab is not None and turn.host.swarmctl is not None
    agents = {host.name: [hosts.processes(host).daemon or 0] for host in turn.side.lab.layout.hosts}
    cpu, start = cpu_seconds(agents), time.monotonic()
    turn.host.swarmctl(turn.fill(_OPERATIONS[verb]))
    seconds = time.monotonic() - start
    time.sleep(REST)
    at_end = cpu_seconds(agents)
    time.sleep(seconds + REST)
    return Run(seconds, at_end - cpu - (cpu_seconds(agents) - at_end), None)
