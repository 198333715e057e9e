"""Brings the servers on the machine's loopback interface into a lab, and gives the hosts the machine's HTTP proxy.

A name server, such as systemd-resolved, gets a relay at the same address in each host, because the hosts read the machine's
resolv.conf. A proxy gets one relay on the switch, because the steps of a build cannot reach their own host.
"""

import errno
import json
import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from swarm.basics.errors import InternalError
from swarm.host.durable import write_atomically
from swarm.host.http_proxy import proxy_variables
from swarm.host.python import python

from orchestrator.lab import hosts, wiring
from orchestrator.lab.layout import LabHost, LabLayout
from orchestrator.lab.outside.machine import Machine, OutsideServer, proxy_server, proxy_urls

_PROXY = "proxy.json"  # in the lab's run directory; it also names the relays on the switch


def relay_dns(host: LabHost, machine: Machine) -> None:
    """Starts a relay for the name servers that lack one. It ends with the host's other processes."""
    _start(host.namespace, host.run_directory, {server: str(server.address) for server in _on_loopback(machine.dns)})


def lacks_dns(host: LabHost, machine: Machine) -> bool:
    """Whether `relay_dns` has something to do."""
    with ExitStack() as stack:
        return any(_listen(stack, host.namespace, str(one.address), one) for one in _on_loopback(machine.dns))


def provide_proxy(layout: LabLayout, machine: Machine) -> dict[str, str]:
    """Returns the variables for a host's daemon. The lab remembers the last proxy, because `sudo` hides it from later
    commands."""
    record = layout.run_directory / _PROXY
    if machine.proxy:
        _start(layout.switch_namespace, record, dict.fromkeys(_on_loopback(machine.proxies), layout.registry_address))
        write_atomically(record, json.dumps(proxy_of_hosts(layout, machine.proxy)).encode(), mode=0o600)
    with suppress(FileNotFoundError):
        return dict(json.loads(record.read_text()))
    return {}


def proxy_of_hosts(layout: LabLayout, proxy: Mapping[str, str]) -> dict[str, str]:
    """The machine's proxy as the lab reaches it. Pure."""
    variables = {**proxy, "no_proxy": ",".join(filter(None, (proxy.get("no_proxy"), str(layout.subnet))))}
    for name, url in proxy_urls(proxy).items():
        if (server := proxy_server(url)) and server.address.is_loopback:
            login, at, _ = url.netloc.rpartition("@")
            variables[name] = url._replace(netloc=f"{login}{at}{layout.registry_address}:{server.port}").geturl()
    return proxy_variables(variables)


def stop_proxy(run_directory: Path) -> None:
    """Stops the relays on the switch, even if the rest of the lab is gone."""
    hosts.kill(hosts.processes_with_argument(run_directory / _PROXY))


def _on_loopback(servers: Iterable[OutsideServer]) -> Iterator[OutsideServer]:
    return (server for server in servers if server.address.is_loopback)


def _start(namespace: str, name: Path, addresses: Mapping[OutsideServer, str]) -> None:
    """Starts one relay for the servers whose address in the namespace is still free."""
    with ExitStack() as stack:
        opened = {server: _listen(stack, namespace, address, server) for server, address in addresses.items()}
        if servers := {listener.fileno(): server for server, listener in opened.items() if listener}:
            routes = (f"{descriptor},{server.address},{server.port}" for descriptor, server in servers.items())
            command = [*python("-m", "orchestrator.lab.outside.relay"), str(name), *routes]
            hosts.spawn(
                command, namespace=Path("/proc/self/ns/net"), log=name.parent / "relay.log", pass_fds=[*servers]
            )


def _listen(stack: ExitStack, namespace: str, address: str, server: OutsideServer) -> socket.socket | None:
    """A socket with the server's port and protocol. None if a relay has it already, or if the namespace lacks the address."""
    family, is_tcp = socket.AF_INET6 if ":" in address else socket.AF_INET, server.protocol == "tcp"
    try:
        kind = socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM
        listener = stack.enter_context(wiring.socket_in(namespace, family, kind))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_tcp)
        listener.bind((address, server.port))
        if is_tcp:
            listener.listen()
    except OSError as error:
        if error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
            return None
        raise InternalError(f"the lab cannot listen on port {server.port} of {address}: {error.strerror}") from error
    return listener
