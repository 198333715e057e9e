"""The options of `swarmd`."""

import argparse
import ipaddress
import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import AGENT_METRICS_PORT, MANAGER_METRICS_PORT, NODE_SOCKET, RUN_DIRECTORY, STATE_DIRECTORY
from swarm.host.labs import IN_LAB
from swarm.http.listener import check_reach
from swarm.network.addresses import split_address
from swarm.rules.reports import MAX_LABEL_BYTES
from swarm.specs.containers.devices import offered
from swarm.specs.syntax.quantities import byte_count, duration
from swarm.v1 import types_pb2 as types
from swarm.version import VERSION

from agent.logs.retention import Retention
from agent.node import ipv6_ports
from agent.node.description import split_advertised

DOCKER_SOCKET = "/var/run/docker.sock"
PLUGIN_DIRECTORIES = tuple(Path(top, "docker/plugins") for top in ("/run", "/etc", "/usr/lib"))
CDI_DIRECTORIES = (Path("/etc/cdi"), Path("/var/run/cdi"))
LOG_LEVELS = ("debug", "info", "warning", "error")


@dataclass(frozen=True)
class Options:
    """Paths, addresses and other settings of a node."""

    state: Path = STATE_DIRECTORY
    run: Path = RUN_DIRECTORY
    cgroup_parent: str = "/swarm"
    fixed_hostname: str = ""  # empty: the node follows its host's name
    metrics: str = f"127.0.0.1:{AGENT_METRICS_PORT}"  # empty: off
    manager_metrics: str = f"127.0.0.1:{MANAGER_METRICS_PORT}"
    metrics_token: Path | None = None  # without it, only this host can read the metrics
    log_level: str = "info"
    log_file: Path | None = None
    labels: dict[str, str] = field(default_factory=dict)
    advertise_address: str = ""  # an IP address or an interface; empty: the stored address
    generic_resources: tuple[types.GenericResource, ...] = ()
    docker_socket: Path | None = None  # for Docker's clients; None: off
    docker_address: str = ""  # HOST:PORT for Docker's clients on other hosts, with TLS; empty: off
    docker_tls: Path | None = None  # key and certificate for it; None: the node's own
    image_high_threshold: int = 85  # percent of the disk; 100: never remove images automatically
    image_low_threshold: int = 80
    build_cache_bytes: int = 0  # 0: a share of the disk
    ipv6_ports: bool = False  # whether ports without an address are published on IPv6 too
    shut_down: bool = False  # only do what the host's shutdown needs, and exit
    log_retention: Retention = field(default_factory=Retention)
    plugin_directories: tuple[Path, ...] = ()  # with the sockets of the host's own plugins
    cdi_directories: tuple[Path, ...] = ()  # with the descriptions of GPUs and other devices

    @property
    def hostname(self) -> str:
        """The node's name now."""
        return self.fixed_hostname or socket.gethostname()

    @property
    def node_socket(self) -> Path:
        return self.run / NODE_SOCKET

    @property
    def certificates(self) -> Path:
        return self.state / "certificates"

    @property
    def fixed_address(self) -> str:
        """The IP address that the node keeps even if its host loses it. Empty if the options name none."""
        try:
            return str(ipaddress.ip_address(split_advertised(self.advertise_address)[0].strip("[]")))
        except ValueError:
            return ""


def parse(arguments: Sequence[str] | None = None) -> Options:
    """Exits with a usage message if the arguments are invalid."""
    parser = argparse.ArgumentParser(prog="swarmd", description="The node daemon of a swarm.")
    parser.add_argument("--version", action="version", version=f"swarmd version {VERSION}")
    parser.add_argument(
        "--state-dir", type=Path, default=STATE_DIRECTORY, help="directory for persistent state (%(default)s)"
    )
    parser.add_argument("--run-dir", type=Path, default=RUN_DIRECTORY, help="sockets, namespaces (%(default)s)")
    parser.add_argument("--cgroup-parent", default="/swarm", help="cgroup of the containers (%(default)s)")
    parser.add_argument("--hostname", default="", help="this node's name (the host's)")
    parser.add_argument(
        "--metrics",
        type=_listener,
        metavar="ADDR:PORT",
        help=f"Prometheus metrics of the agent, or off (127.0.0.1:{AGENT_METRICS_PORT})",
    )
    parser.add_argument(
        "--manager-metrics",
        type=_listener,
        metavar="ADDR:PORT",
        help=f"Prometheus metrics of the manager, or off (127.0.0.1:{MANAGER_METRICS_PORT})",
    )
    parser.add_argument(
        "--metrics-token", type=Path, metavar="FILE",
        help="serve metrics on all addresses, over TLS, to clients that send the bearer token in this file",
    )  # fmt: skip
    parser.add_argument("--log-level", choices=LOG_LEVELS, default="info")
    parser.add_argument("--log-file", type=Path, default=None, help="append the log to a file instead of stderr")
    parser.add_argument(
        "--labels", action="append", default=[], metavar="KEY=VALUE", help="engine label of this node; may be repeated"
    )
    parser.add_argument(
        "--advertise-addr", default="", metavar="IP",
        help="move this node to the address, and keep it there (the node follows its host to a new address)",
    )  # fmt: skip
    parser.add_argument(
        "--generic-resources", "--node-generic-resource", action="append", default=[], metavar="KIND=COUNT|KIND=ID,ID…",
        help="other resources of this node that services can reserve: licence=2, or dongle=ID1,ID2; may be repeated",
    )  # fmt: skip
    parser.add_argument(
        "--image-gc-high-threshold", type=_percentage, default=85, metavar="PERCENT",
        help="unused images are removed when the disk is this full; 100: never (%(default)s)",
    )  # fmt: skip
    parser.add_argument(
        "--image-gc-low-threshold", type=_percentage, default=80, metavar="PERCENT",
        help="removal stops when the disk is no fuller than this (%(default)s)",
    )  # fmt: skip
    parser.add_argument(
        "--build-cache-size", type=_size, default=0, metavar="BYTES",
        help="size limit of the build cache, such as 20g (a tenth of the disk, at least 2g)",
    )  # fmt: skip
    parser.add_argument(
        "--log-archive-age", type=_seconds, default=Retention.age, metavar="DURATION",
        help=f"how long the logs of removed tasks are kept; 0s: not at all ({Retention.age / 3600:g}h)",
    )  # fmt: skip
    parser.add_argument(
        "--log-archive-size", type=_size, default=Retention.size, metavar="BYTES",
        help=f"size limit of the logs of all removed tasks ({Retention.size >> 20}m)",
    )  # fmt: skip
    parser.add_argument(
        "--docker-socket", default=DOCKER_SOCKET, metavar="PATH",
        help="socket for Docker's API, or off (%(default)s)",
    )  # fmt: skip
    parser.add_argument(
        "--docker-address", type=_address, metavar="HOST:PORT",
        help="also serve Docker's API at this address, to users with a certificate of the swarm; needs --docker-socket",
    )  # fmt: skip
    parser.add_argument(
        "--docker-tls", type=Path, metavar="DIR", help="key and certificate for --docker-address (the node's own)"
    )
    parser.add_argument(
        "--ipv6-ports", choices=(ipv6_ports.ON, ipv6_ports.OFF),
        help="whether published ports are open on IPv6 too (on; off on a host that was upgraded from a release without it)",
    )  # fmt: skip
    parser.add_argument(
        "--shut-down", action="store_true",
        help="for systemd: if the host is shutting down, stop all containers, also if no swarmd runs; then exit",
    )  # fmt: skip
    chosen = parser.parse_args(arguments)
    on_ipv6 = (chosen.ipv6_ports or ipv6_ports.default(chosen.state_dir)) == ipv6_ports.ON
    everywhere = "[::]" if on_ipv6 and socket.has_dualstack_ipv6() else "0.0.0.0"
    host = "127.0.0.1" if chosen.metrics_token is None else everywhere
    metrics = f"{host}:{AGENT_METRICS_PORT}" if chosen.metrics is None else chosen.metrics
    manager_metrics = f"{host}:{MANAGER_METRICS_PORT}" if chosen.manager_metrics is None else chosen.manager_metrics
    try:
        for address in filter(None, (metrics, manager_metrics)):
            check_reach(address, chosen.metrics_token)
    except InvalidArgument as error:
        parser.error(str(error))
    try:
        generic_resources = tuple(offered(chosen.generic_resources))
    except InvalidArgument as error:
        parser.error(f"--generic-resources: {error}")
    if chosen.image_gc_low_threshold > chosen.image_gc_high_threshold:
        parser.error("--image-gc-low-threshold must not be above --image-gc-high-threshold")
    labels: dict[str, str] = {}
    for each in filter(None, ",".join(chosen.labels).split(",")):
        name, separator, value = each.partition("=")
        if not (name and separator):
            parser.error(f"--labels: {each!r} is not KEY=VALUE")
        labels[name] = value
    if types.NodeDescription(engine_labels=labels).ByteSize() > MAX_LABEL_BYTES:
        parser.error(f"--labels: together they may have {MAX_LABEL_BYTES >> 10} KiB; give fewer or shorter ones")
    return Options(
        chosen.state_dir.absolute(),
        chosen.run_dir.absolute(),
        chosen.cgroup_parent,
        chosen.hostname,
        metrics,
        manager_metrics,
        chosen.metrics_token.absolute() if chosen.metrics_token is not None else None,
        chosen.log_level,
        chosen.log_file.absolute() if chosen.log_file is not None else None,
        labels,
        chosen.advertise_addr,
        generic_resources,
        None if chosen.docker_socket == "off" else Path(chosen.docker_socket).absolute(),
        chosen.docker_address or "",
        chosen.docker_tls.absolute() if chosen.docker_tls is not None else None,
        chosen.image_gc_high_threshold,
        chosen.image_gc_low_threshold,
        chosen.build_cache_size,
        on_ipv6,
        chosen.shut_down,
        Retention(chosen.log_archive_age, chosen.log_archive_size),
        # The hosts of a lab share the machine's directories.
        plugin_directories=(chosen.run_dir.absolute() / "plugins",) if IN_LAB in os.environ else PLUGIN_DIRECTORIES,
        cdi_directories=(chosen.run_dir.absolute() / "cdi",) if IN_LAB in os.environ else CDI_DIRECTORIES,
    )


def _percentage(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 100:
        raise argparse.ArgumentTypeError(f"{text!r} is not a percentage from 1 to 100")
    return int(text)


def _size(text: str) -> int:
    try:
        return max(1, byte_count(text, "the size"))
    except InvalidArgument as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _seconds(text: str) -> float:
    try:
        return seconds_of(duration(text, "the age"))
    except InvalidArgument as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _address(text: str) -> str:
    try:
        split_address(text)
    except InvalidArgument as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return text


def _listener(text: str) -> str:
    """Checks an option's ADDR:PORT, and turns `off` into ""."""
    if text == "off":
        return ""
    host, _, port = text.rpartition(":")
    if not host or not port.isdecimal() or not 0 <= int(port) < 1 << 16:
        raise argparse.ArgumentTypeError(f"{text!r} is neither ADDR:PORT nor off")
    return text
