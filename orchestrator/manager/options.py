"""The command line of the manager process, and where its files are."""

import argparse
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.names import (
    CLUSTER_PORT,
    CONTROL_SOCKET,
    ENROLMENT_PORT,
    MANAGER_ADDRESSES,
    MANAGER_METRICS_PORT,
    NODE_SOCKET,
    RUN_DIRECTORY,
    STATE_DIRECTORY,
)
from swarm.identity.peers import TlsFiles


@dataclass(frozen=True)
class ManagerPaths:
    """The paths of the manager's files on a host."""

    state: Path
    run: Path

    @property
    def certificates(self) -> TlsFiles:
        return TlsFiles(self.state / "certificates")

    @property
    def manager(self) -> Path:
        return self.state / "manager"

    @property
    def bootstrap(self) -> Path:
        """The first transaction, until it is committed."""
        return self.manager / "bootstrap"

    @property
    def raft(self) -> Path:
        return self.manager / "raft"

    @property
    def data_key(self) -> Path:
        """The key that encrypts the log and its snapshots on this host. Stored beside the node's key, with mode 0600."""
        return self.state / "certificates" / "raft.key"

    @property
    def recovery(self) -> Path:
        """The first change that a recovered or restored manager must commit, until it is committed."""
        return self.manager / "recovery"

    @property
    def superseded(self) -> Path:
        """The reason why this manager must not run again: the swarm continued without it."""
        return self.manager / "superseded"

    @property
    def control_socket(self) -> Path:
        return self.run / CONTROL_SOCKET

    @property
    def addresses(self) -> Path:
        """This node's address and those of the managers, as the agent knows them now."""
        return self.run / MANAGER_ADDRESSES

    @property
    def pid_file(self) -> Path:
        """Contains the manager's process id. The manager keeps the file locked while it runs."""
        return self.run / "manager.pid"


@dataclass(frozen=True)
class InitOptions:
    """The options of `init`."""

    paths: ManagerPaths
    advertise: str
    hostname: str
    cluster_port: int
    spec: Path | None
    availability: str
    data_path_address: str = ""
    host_networks: Sequence[str] = ()


@dataclass(frozen=True)
class RunOptions:
    """The options of `run`."""

    paths: ManagerPaths
    listen: str
    advertise: str
    cluster_port: int
    enrolment_port: int
    metrics: str  # HOST:PORT; empty: no metrics
    metrics_token: Path | None
    join: tuple[str, ...]
    ready_fd: int | None
    agent_socket: Path
    log_level: str = "info"


@dataclass(frozen=True)
class OfflineOptions:
    """The options of the commands that work while no manager runs."""

    command: str  # recover, restore, rejoin or inspect
    paths: ManagerPaths
    advertise: str
    hostname: str
    cluster_port: int
    dry_run: bool
    file: Path | None
    seen_epoch: int = 0  # the highest epoch that this host's agent has seen
    data_path_address: str = ""  # of a new host
    join: Sequence[str] = ()  # the enrolment ports for `rejoin`


def parse(arguments: Sequence[str] | None = None) -> InitOptions | RunOptions | OfflineOptions:
    """The options of the command. If they are invalid, it prints the usage and exits with code 2."""
    parser = argparse.ArgumentParser(prog="python -m orchestrator.manager", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    _add_init(commands.add_parser("init", help="create a new cluster's CA and this node's identity"))
    _add_run(commands.add_parser("run", help="run the manager of this node"))
    _add_offline(commands)
    options = parser.parse_args(arguments)
    if options.command == "inspect":
        nowhere = ManagerPaths(STATE_DIRECTORY, RUN_DIRECTORY)
        return OfflineOptions("inspect", nowhere, "", "", CLUSTER_PORT, True, options.file)
    paths = ManagerPaths(options.state_dir.absolute(), options.run_dir.absolute())
    if options.command == "init":
        return InitOptions(
            paths,
            options.advertise,
            options.hostname,
            options.cluster_port,
            options.spec,
            options.availability,
            options.data_path_addr,
            tuple(options.host_network),
        )
    if options.command in ("recover", "restore", "rejoin"):
        return OfflineOptions(
            options.command,
            paths,
            options.advertise,
            options.hostname,
            options.cluster_port,
            getattr(options, "dry_run", False),
            getattr(options, "file", None),
            options.seen_epoch,
            getattr(options, "data_path_addr", ""),
            getattr(options, "join", ()),
        )
    return RunOptions(
        paths=paths,
        listen=options.listen,
        advertise=options.advertise,
        cluster_port=options.cluster_port,
        enrolment_port=options.enrolment_port,
        metrics=options.metrics,
        metrics_token=options.metrics_token,
        join=tuple(address for address in options.join.split(",") if address),
        ready_fd=options.ready_fd,
        agent_socket=options.agent_socket or paths.run / NODE_SOCKET,
        log_level=options.log_level,
    )


def _add_common(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--state-dir", type=Path, default=STATE_DIRECTORY, help="state that survives a reboot")
    parser.add_argument("--run-dir", type=Path, default=RUN_DIRECTORY, help="sockets and process ids")
    parser.add_argument(
        "--advertise", required=True, metavar="IP", help="the address that other nodes reach this one at"
    )
    parser.add_argument("--listen", default="0.0.0.0", metavar="IP", help="the address to listen on")
    parser.add_argument("--cluster-port", type=int, default=CLUSTER_PORT)


def _add_init(parser: argparse.ArgumentParser) -> None:
    _add_common(parser)
    parser.add_argument("--hostname", required=True)
    parser.add_argument("--spec", type=Path, help="the cluster's spec: a serialized ClusterSpec")
    parser.add_argument("--availability", choices=("active", "pause", "drain"), default="active")
    parser.add_argument("--data-path-addr", default="", metavar="IP")
    parser.add_argument("--host-network", action="append", default=[], metavar="CIDR", help="overlays avoid it")


def _add_offline(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    recover = commands.add_parser(
        "recover", help="make this manager the only one, after the others were lost permanently"
    )
    restore = commands.add_parser("restore", help="create a cluster of one manager with the state of a snapshot")
    inspect = commands.add_parser("inspect", help="describe a snapshot")
    rejoin = commands.add_parser("rejoin", help="replace the expired certificates of this host")
    rejoin.add_argument("--join", action="append", default=[], metavar="HOST[:PORT]", help="a manager to ask")
    recover.add_argument("--dry-run", action="store_true", help="only report the effect")
    restore.add_argument("--data-path-addr", default="", metavar="IP")
    for parser in (restore, inspect):
        parser.add_argument("file", type=Path, metavar="FILE")
    for parser in (recover, restore, rejoin):
        _add_common(parser)
        parser.add_argument("--hostname", required=True)
        parser.add_argument("--seen-epoch", type=int, default=0, help="the highest epoch that this host's agent knows")


def _add_run(parser: argparse.ArgumentParser) -> None:
    _add_common(parser)
    parser.add_argument("--enrolment-port", type=int, default=ENROLMENT_PORT)
    parser.add_argument(
        "--metrics",
        default=f"127.0.0.1:{MANAGER_METRICS_PORT}",
        metavar="HOST:PORT",
        help="the address to serve metrics on; all but loopback need --metrics-token; empty: off",
    )
    parser.add_argument(
        "--metrics-token", type=Path, metavar="FILE", help="serve metrics over TLS, to callers with this token"
    )
    parser.add_argument(
        "--join", default="", metavar="HOST:PORT,…", help="managers of the cluster to become a member of"
    )
    parser.add_argument(
        "--ready-fd", type=int, metavar="N", help="a descriptor to write a line to once this manager serves"
    )
    parser.add_argument("--log-level", choices=("debug", "info", "warning", "error"), default="info")
    parser.add_argument("--agent-socket", type=Path, metavar="PATH", help="the agent's socket on this host")
