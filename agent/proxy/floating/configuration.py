"""keepalived's configuration and scripts, as a pure function of the election and the host's interfaces.

One VRRP instance holds all addresses. It sends its adverts by unicast between the advertised addresses, because few clouds
pass multicast. An active proxy keeps the addresses until it fails, because each move breaks connections.

An advert lists addresses of its own family only, and nodes ignore one whose list differs from theirs. So adverts list only a
fixed token address on the loopback interface. The real ones can then be of both families, and can change node by node.

A host whose packets pass only one way stays active by the rules of VRRP, and its adverts and announcements would keep the
clients from all others. It cannot tell that from being the last proxy alive. So an active proxy that hears nobody keeps the
addresses, but goes *silent*: any other one then takes over, and only that one is announced.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.specs.https.proxies import HEALTH_CHECKER, HEALTH_PATH, PROXY_PORTS
from swarm.v1.proxy_pb2 import Election

MAIN, HEALTH, CLAIM = "keepalived.conf", "health.sh", "claim.sh"
CLAIM_PID, CLAIM_RESULT, CLAIM_LOG = "claim.pid", "claim.result", "command.log"  # CLAIM writes them
SHELL = "/usr/bin/bash"  # it opens TCP connections itself; keepalived 2.3 refuses a path through the symlink /bin
TOKENS = {4: "127.0.0.83", 6: "fe80::83"}
ADVERT_INTERVAL = 0.3  # seconds; another node takes over after three to four of them
ANNOUNCEMENT_PERIOD = 10  # seconds; a router may miss the first announcements
STARTUP_DELAY = 2  # seconds in which the active proxy can learn of a new candidate, and the firewall can open
COMMAND_TIMEOUT, COMMAND_PERIOD, COMMAND_RETRY = 60, 30, 5  # seconds
_HIGHEST_PRIORITY = 250


@dataclass(frozen=True)
class Interfaces:
    """The network interfaces of this host."""

    addresses: Sequence[tuple[str, IPv4Interface | IPv6Interface]]  # each with the name of its interface before it
    default: str  # the interface of the default route

    def having(self, address: str) -> str:
        """The name of the interface with this address, or ""."""
        return next((name for name, own in self.addresses if str(own.ip) == address), "")

    def leading_to(self, address: str) -> str:
        """The interface with the smallest subnet around the address. A cloud routes its addresses from outside any."""
        ip = ip_address(address)
        around = [(own.network.prefixlen, name) for name, own in self.addresses if ip in own.network and ip != own.ip]
        return max(around, default=(0, self.default))[1]


def files_of(
    election: Election, interfaces: Interfaces, directory: Path, *, leaving: Iterable[str] = (), is_silent: bool = False
) -> dict[str, bytes]:
    """The files that keepalived needs for an election, by name.

    `leaving` are former candidates that may still hold the addresses.

    Raises FailedPrecondition if this host cannot take part."""
    others = () if is_silent else sorted({*election.candidates, *leaving} - {election.own_address})
    texts = {
        HEALTH: _health_script(election),
        CLAIM: _claim_script(election),
        "command": election.command,
        MAIN: _main(election, others, interfaces, directory, is_silent=is_silent),
    }
    return {"secret": election.secret, **{name: text.encode() for name, text in texts.items()}}


def _main(
    election: Election, others: Sequence[str], interfaces: Interfaces, directory: Path, *, is_silent: bool
) -> str:
    own = election.own_address
    if not (interface := interfaces.having(own)):
        raise FailedPrecondition(
            f"its advertised address {own} is on none of its interfaces, and VRRP does not pass NAT"
        )
    version = ip_address(own).version
    candidates = [each for each in election.candidates if ip_address(each).version == version]
    # Different priorities give different timeouts, so two nodes do not take over at the same moment.
    priority = _HIGHEST_PRIORITY - 200 * candidates.index(own) // len(candidates)
    # Without any peer, keepalived would send multicast, and could disturb the network's routers.
    peers = [each for each in others if ip_address(each).version == version] or [TOKENS[version]]
    # Without a subnet, the host never chooses such an address as the source of its own connections.
    addresses = [f"{ip_interface(each)} dev {interfaces.leading_to(each)}" for each in election.addresses]
    return _lines(
        *_block(
            "global_defs",
            "vrrp_version 3",
            "vrrp_check_unicast_src",
            f"vrrp_startup_delay {STARTUP_DELAY}",
            f"vrrp_garp_master_refresh {0 if is_silent else ANNOUNCEMENT_PERIOD}",
            "vrrp_priority -20",  # on a busy host, late adverts would move the addresses
            "max_auto_priority -1",
            "enable_script_security",
            "script_user root",
        ),
        *_block(
            "vrrp_script health",
            f"script \"{SHELL} '{directory / HEALTH}'\"",
            "interval 1",
            "timeout 3",
            "fall 2",
            "rise 1",
            "init_fail",
        ),
        *_block(
            "vrrp_instance proxy",
            f"interface {interface}",
            "state BACKUP",
            "nopreempt",
            "virtual_router_id 83",
            f"priority {priority}",
            f"advert_int {ADVERT_INTERVAL}",
            f"unicast_src_ip {own}",
            *_block("unicast_peer", *peers),
            *_block(
                "virtual_ipaddress", f"{ip_interface(TOKENS[version])} dev lo{' scope host' if version == 4 else ''}"
            ),
            *_block("virtual_ipaddress_excluded", *addresses),
            *_block("track_script", "health"),
            *([f"notify_master \"{SHELL} '{directory / CLAIM}'\""] if election.command else []),
        ),
    )


def _health_script(election: Election) -> str:
    header = r"PROXY UNKNOWN\r\n" if election.proxy_protocol else ""
    return _lines(
        f"exec 3<>/dev/tcp/127.0.0.1/{PROXY_PORTS[0]} || exit",
        rf"printf '{header}GET {HEALTH_PATH} HTTP/1.0\r\nUser-Agent: {HEALTH_CHECKER}\r\n\r\n' >&3",
        'read -r _ status _ <&3 && [ "$status" = 200 ]',
    )


def _claim_script(election: Election) -> str:
    """Repeats the command while this node is the active proxy, because a cloud may accept a call without effect.

    Each new term as active proxy starts the script again. The earlier one then ends."""
    token = TOKENS[ip_address(election.own_address).version]
    return _lines(
        'cd "${0%/*}" || exit',
        f"echo $$ >{CLAIM_PID}",
        f"rm -f {CLAIM_RESULT}",
        'export SWARM_SECRET_FILE="$PWD/secret"',
        f'while [ "$(<{CLAIM_PID})" = $$ ] && [ -n "$(ip -o address show dev lo to {token})" ]; do',
        "  code=0",
        f"  for address in {' '.join(election.addresses)}; do",
        f"    SWARM_ADDRESS=$address timeout -k 5 {COMMAND_TIMEOUT} sh ./command || code=$?",
        f"  done </dev/null >{CLAIM_LOG} 2>&1",
        f"  echo $code >{CLAIM_RESULT}",
        f"  sleep $((code ? {COMMAND_RETRY} : {COMMAND_PERIOD}))",
        "done",
    )


def _block(title: str, *lines: str) -> list[str]:
    return [f"{title} {{", *(f"  {line}" for line in lines), "}"]


def _lines(*lines: str) -> str:
    return "".join(f"{line}\n" for line in lines)
