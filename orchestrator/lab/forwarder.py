"""Makes ports of a lab's hosts reachable at 127.0.0.1, as a load balancer in front of a real swarm would.

Browsers and curl resolve each name below `localhost` to that address by themselves. So `https://NAME.localhost:PORT`
needs no DNS and no entry in /etc/hosts. The forwarder is an HAProxy that passes TCP through. It restarts, and so closes
its connections, when its ports or the lab's hosts change.
"""

import contextlib
import os
import re
import select
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from swarm.host import linux, process
from swarm.network.addresses import join_address

from orchestrator.client import lab_ports, labs
from orchestrator.client.lab_ports import HTTPS
from orchestrator.lab import hosts
from orchestrator.lab.layout import LabLayout

HTTPS_PORTS = range(8443, 8463)  # not 443, which the machine's own web server may need
EXIT_TIMEOUT = 30.0
_HEAD = """global
  uid 65534
  gid 65534
  maxconn 400
defaults
  timeout connect 2s
  timeout client 1h
  timeout server 1h
  balance roundrobin
  retries {retries}
  option redispatch 1
backend plain
  mode http
  http-request redirect scheme https code 307
"""
# The proxies' own redirect to HTTPS would lead to port 443, so the forwarder answers plain HTTP itself.
# Other ports get no health checks, because those would reach the user's containers.
_TO_PROXIES = """  tcp-request inspect-delay 10s
  tcp-request content accept if HTTP or { req.ssl_hello_type 1 }
  use_backend plain if HTTP
  default-server check inter 1s rise 1
"""


class Forward(NamedTuple):
    choices: Sequence[int]  # of local ports; the first free one is taken
    target: int


def parse(text: str) -> Forward:
    """Reads `[LOCAL:]PORT`. Raises InvalidArgument."""
    numbers = list(map(int, text.split(":"))) if re.fullmatch(r"([0-9]{1,5}:)?[0-9]{1,5}", text) else [0]
    if not all(0 < number < 65536 for number in numbers):
        raise InvalidArgument(f"{text!r} is no TCP port; write PORT or LOCAL:PORT, as in 9000:8080")
    return Forward(HTTPS_PORTS if numbers == [HTTPS] else numbers[:1], numbers[-1])


def current(layout: LabLayout) -> dict[int, int]:
    """The hosts' port for each local port."""
    configuration = layout.run_directory / lab_ports.FORWARDER
    if hosts.process_with_argument(configuration) is None:
        return {}
    return lab_ports.forwarded(configuration)


async def start(layout: LabLayout) -> int:
    """Forwards HTTPS, and returns its local port."""
    await add(layout, [Forward(HTTPS_PORTS, HTTPS)])
    return next(local for local, target in current(layout).items() if target == HTTPS)


async def add(layout: LabLayout, wanted: Sequence[Forward]) -> None:
    """Adds all or none. Raises AlreadyExists or FailedPrecondition if a local port is taken."""
    ports, listeners = current(layout), {}
    with contextlib.ExitStack() as stack:
        for choices, target in wanted:
            if any(ports.get(local) == target for local in choices):
                continue
            if all(local in ports for local in choices):
                raise AlreadyExists(
                    f"port {choices[0]} already leads to port {ports[choices[0]]}; remove it with --rm, or choose another"
                )
            listener = stack.enter_context(_listen(choices))
            local = listener.getsockname()[1]
            ports[local], listeners[local] = target, listener
        if listeners:
            await _restart(layout, ports, listeners)


async def remove(layout: LabLayout, unwanted: Sequence[Forward]) -> None:
    """Removes all or none, by their local ports. Raises NotFound."""
    ports, gone = current(layout), set[int]()
    for choices, target in unwanted:
        found = {local for local in choices if local in ports and target in (local, ports[local])}
        if not found:
            known = ", ".join(f"{local}:{port}" for local, port in ports.items()) or "none"
            raise NotFound(f"lab {layout.name!r} does not forward {choices[0]}:{target}; it forwards {known}")
        gone |= found
    await _restart(layout, {local: target for local, target in ports.items() if local not in gone}, {})


async def follow_hosts(layout: LabLayout) -> None:
    """Restarts the forwarder with the current hosts.

    Call it after a host was added or removed, or its address has changed."""
    if ports := current(layout):
        await _restart(layout, ports, {})


async def _restart(layout: LabLayout, ports: Mapping[int, int], listeners: Mapping[int, socket.socket]) -> None:
    """Restarts the forwarder with these ports, or stops it if there are none.

    `listeners` has the local ports that are open already."""
    stop(layout.run_directory)
    configuration = layout.run_directory / lab_ports.FORWARDER
    if not ports:
        configuration.unlink(missing_ok=True)
        return
    text, descriptors = _HEAD.format(retries=len(layout.reachable)), []
    with contextlib.ExitStack() as stack:
        for local, target in sorted(ports.items()):
            listener = listeners.get(local) or stack.enter_context(_listen([local]))
            descriptors.append(listener.fileno())
            text += f"listen {local}:{target}\n  bind fd@{listener.fileno()}\n{_TO_PROXIES if target == HTTPS else ''}"
            text += "".join(f"  server {host.name} {join_address(host.address, target)}\n" for host in layout.reachable)
        configuration.write_text(text)
        await process.run(["haproxy", "-D", "-f", configuration], pass_fds=descriptors)


def _listen(choices: Sequence[int]) -> socket.socket:
    for port in choices:
        with contextlib.suppress(OSError):
            return socket.create_server(("127.0.0.1", port))
    raise FailedPrecondition(
        f"port {choices[0]} of 127.0.0.1 is in use; free it, or choose another with `{labs.command('forward LOCAL:PORT')}`"
    )


def stop(run_directory: Path) -> None:
    """Stops the forwarder of a lab, even if the rest of the lab is gone. Waits until its ports are free."""
    pid = hosts.process_with_argument(run_directory / lab_ports.FORWARDER)
    if pid is not None:
        with contextlib.suppress(ProcessLookupError), os.fdopen(linux.pidfd_open(pid)) as exited:
            hosts.kill([pid])
            select.select([exited], [], [], EXIT_TIMEOUT)
