"""Finds the managers and the node daemon for a command.

`Target` holds the user's flags and environment variables. `Target.find` returns the addresses or sockets of the managers and
the sockets of the local daemons. Only for `ssh://` does it open a connection. It uses the first of these that exists:

1. `--host`
2. `--lab` and `--node`
3. a context: that of `--context`, of SWARM_CONTEXT, or of `context use`
4. this host's own `/run/swarm`
5. a lab on this machine (`orchestrator.client.labs.implied` chooses it)
"""

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import InvalidArgument
from swarm.network.addresses import join_address

from orchestrator.client import labs
from orchestrator.client.labs import NODE_SOCKET

if TYPE_CHECKING:
    from swarm.identity.peers import TlsMaterial

RUN_DIRECTORY = Path("/run/swarm")
LAB_DIRECTORY = labs.RUN_ROOT
CONTROL_SOCKET = "control.sock"
CLUSTER_PORT = 2378
THIS_HOST = "this host"  # the name of the local endpoint in messages


@dataclass(frozen=True)
class Endpoint:
    """The address of a manager or node daemon: a Unix socket, or HOST:PORT with the certificate in `tls`."""

    name: str  # used in messages, for example "m1", "this host" or "10.0.0.1:2378"
    address: str
    tls: Path | None = None
    ssh_user: str | None = None  # if ssh forwards the socket
    in_memory: TlsMaterial | None = field(default=None, repr=False)  # in place of `tls`

    def material(self) -> TlsMaterial | None:
        """The key and the certificates. Raises FailedPrecondition if they cannot be read."""
        if self.tls is None:
            return self.in_memory
        from swarm.identity.peers import TlsFiles  # most commands use the local socket

        return TlsFiles(self.tls).read()

    @property
    def socket(self) -> Path | None:
        """The path of the socket. None for a network address."""
        return Path(self.address) if self.address.startswith("/") else None


@dataclass(frozen=True)
class Endpoints:
    """The endpoints to try, in this order. `lab` is the lab's name if they belong to a lab. `host` is the host's name
    if there is only one."""

    control: tuple[Endpoint, ...]
    daemons: tuple[Endpoint, ...]
    lab: str = ""
    host: str = ""
    remote: bool = False  # over the network


@dataclass(frozen=True)
class Target:
    """The user's choice of a cluster or host."""

    host: str | None = None
    tls: str | None = None
    lab: str | None = None
    node: str | None = None
    context: str | None = None
    unattended: TlsMaterial | None = field(default=None, repr=False)  # the certificate of a deployment from Git

    @property
    def context_name(self) -> str:
        """The effective context. A host or a lab overrides the one in use."""
        from orchestrator.client import contexts

        return self.context or (contexts.DEFAULT if self.host or self.lab else contexts.current())

    def find(self, run_directory: Path | None = None, lab_directory: Path | None = None) -> Endpoints:
        """Finds the endpoints that the settings name.

        Raises InvalidArgument for settings that contradict each other, NotFound if the lab or node does not exist,
        and FailedPrecondition if there are several labs to choose from."""
        if self.host and self.unattended:
            return Endpoints((Endpoint("the leader", self.host, in_memory=self.unattended),), (), remote=True)
        run_directory = run_directory or RUN_DIRECTORY
        lab_directory = lab_directory or LAB_DIRECTORY
        if not self.host and not self.lab:
            from orchestrator.client import contexts

            named = contexts.read(self.context_name)
            if named.host and self.node:
                raise InvalidArgument(
                    f'--node {self.node} names a host of a lab, but the context "{self.context_name}" is no lab; '
                    "add --lab, or choose a server with --host ssh://USER@HOST"
                )
            if named.host or named.lab:
                return Target(named.host, named.tls, named.lab, self.node).find(run_directory, lab_directory)
        if self.host and (self.lab or self.node):
            raise InvalidArgument(
                "--host and --lab or --node exclude each other; give one (see SWARM_HOST, SWARM_LAB, SWARM_NODE)"
            )
        if self.host:
            return _named(self.host, self.tls)
        if self.lab or self.node:
            name = self.lab or labs.implied(lab_directory)
            if name is None:
                raise labs.no_lab(labs.DEFAULT_LAB, lab_directory)
            return _lab(lab_directory, name, self.node)
        here = _host(THIS_HOST, run_directory)
        if here.control or here.daemons:
            return here
        name = labs.implied(lab_directory)
        return _lab(lab_directory, name, None) if name is not None else here


def _named(host: str, tls: str | None) -> Endpoints:
    if host.startswith("ssh://"):
        from orchestrator.client.tunnels import sockets_of, user_of

        address, sockets = sockets_of(host.split(","))
        found = {name: (Endpoint(address, str(path), ssh_user=user_of(address)),) for name, path in sockets.items()}
        return Endpoints(found.get(CONTROL_SOCKET, ()), found.get(NODE_SOCKET, ()))
    if host.startswith("unix://"):
        path = Path(host.removeprefix("unix://"))
        if not path.is_absolute():
            raise InvalidArgument(
                f"--host {host}: the path of a socket starts with a slash, as in unix:///run/swarm/control.sock"
            )
        if path.is_dir():
            return _host(str(path), path)
        daemon = path.with_name(NODE_SOCKET)
        daemons = (Endpoint(str(daemon), str(daemon)),) if daemon.exists() else ()
        return Endpoints((Endpoint(str(path), str(path)),), daemons)
    if host.startswith("/"):
        return _named(f"unix://{host}", tls)
    if "://" in host.replace("tcp://", ""):
        raise InvalidArgument(f"--host {host} is no address of a swarm; write ssh://HOST, HOST:PORT or unix:///PATH")
    if not tls:
        raise InvalidArgument(
            f"--host {host}: a manager's network port needs a certificate; give the directory that `swarmctl cert issue` "
            "wrote with --tls or SWARM_TLS"
        )
    addresses = [_with_port(word.strip().removeprefix("tcp://")) for word in host.split(",") if word.strip()]
    if not addresses:
        raise InvalidArgument(f"--host {host!r} names no manager; write HOST:PORT or unix:///PATH/control.sock")
    return Endpoints(tuple(Endpoint(address, address, Path(tls)) for address in addresses), (), remote=True)


def _with_port(address: str) -> str:
    name, colon, port = address.rpartition(":")
    if not colon or address.endswith("]") or (address.count(":") > 1 and not address.startswith("[")):
        return join_address(address, CLUSTER_PORT)
    if not name or not port.isdigit() or not 0 < int(port) < 65536:
        raise InvalidArgument(
            f"--host {address}: {port!r} is not a port; write HOST:PORT, as in 10.0.0.1:{CLUSTER_PORT}"
        )
    return address


def _host(name: str, directory: Path) -> Endpoints:
    control, daemon = directory / CONTROL_SOCKET, directory / NODE_SOCKET
    return Endpoints(
        (Endpoint(name, str(control)),) if _exists(control) else (),
        (Endpoint(name, str(daemon)),) if _exists(daemon) else (),
    )


def _lab(lab_directory: Path, name: str, node: str | None) -> Endpoints:
    nodes = labs.read_hosts(name, lab_directory)
    if node is not None:
        chosen = [one for one in nodes if one.get("name") == node]
        if not chosen:
            raise labs.no_host(name, node, (str(one.get("name")) for one in nodes))
        nodes = chosen
    control: list[Endpoint] = []
    daemons: list[Endpoint] = []
    # Try managers first. The lab's file may be outdated, so the sockets decide which hosts are managers.
    for one in sorted(nodes, key=lambda one: one.get("role") != "manager"):
        places = _host(str(one.get("name")), Path(str(one.get("run_dir"))))
        control.extend(places.control)
        daemons.extend(places.daemons)
    return Endpoints(tuple(control), tuple(daemons), lab=name, host=node or "")


def _exists(path: Path) -> bool:
    try:
        return path.exists()
    except PermissionError:
        return True  # we may not look into the directory; connecting will report the error
