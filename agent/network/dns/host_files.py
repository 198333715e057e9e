"""/etc/hosts and /etc/resolv.conf for containers that use their host's network."""

from pathlib import Path

from swarm.v1 import types_pb2 as types

from agent.host.disk import text_or_empty
from agent.network.dns.records import hosts_file
from agent.network.interface import ContainerNetwork

ETC = Path("/etc")


def on_host(hostname: str, extra_hosts: tuple[str, ...], dns: types.DnsConfig, etc: Path = ETC) -> ContainerNetwork:
    """Returns the host's own files with the service's additions."""
    hosts = _read(etc / "hosts") or hosts_file(hostname, ("127.0.1.1",), ())
    added = "".join("\t".join(line.split(maxsplit=1)) + "\n" for line in extra_hosts)
    return ContainerNetwork(None, _resolv_conf(dns, _read(etc / "resolv.conf")), hosts + added, ())


def _resolv_conf(dns: types.DnsConfig, host: str) -> str:
    """The host's resolv.conf with the service's DNS settings. If the service sets a keyword, its values replace the host's."""
    own = {
        "nameserver": [f"nameserver {server}" for server in dns.nameservers],
        "search": [f"search {' '.join(dns.search)}"] if dns.search else [],
        "options": [f"options {' '.join(dns.options)}"] if dns.options else [],
    }
    kept = [
        line for line in host.splitlines() if line.split() and not own.get(line.split()[0].replace("domain", "search"))
    ]
    return "\n".join([*kept, *(line for lines in own.values() for line in lines)]) + "\n"


def _read(path: Path) -> str:
    text = text_or_empty(path)
    return text if text.endswith("\n") or not text else f"{text}\n"
