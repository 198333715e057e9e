"""Builds the DNS records of each network from a view, as plain JSON values.

Pure. A service's name and aliases resolve to its virtual IP, or to its serving tasks if it has none. `tasks.NAME`
always resolves to the serving tasks. A container's hostname resolves as soon as the task has an address, because
members of a cluster must find each other before they are healthy. If a service and a hostname share a name, the service
wins. A name without a serving task resolves to the starting ones. A task alias is like `tasks.NAME`, and
`HOSTNAME.ALIAS` is like the hostname. A host alias is like a task alias for only the task with that hostname.
"""

from collections.abc import Iterable
from typing import Any

from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import ServiceEndpoint

from agent.network.dns.protocol import RESOLVER_ADDRESS
from agent.network.view import NetworkView, OverlayView

type Record = dict[str, Any]


def network_records(view: NetworkView) -> dict[str, Record]:
    """The records of every network except ingress, by network id."""
    return {overlay.network.id: _records(overlay) for overlay in view.overlays if not overlay.network.spec.ingress}


def _records(overlay: OverlayView) -> Record:
    hostnames: dict[str, list[str]] = {}
    reverse: dict[str, str] = {}
    domains = {service.service_id: service.task_aliases for service in overlay.services if service.task_aliases}
    for endpoint in overlay.endpoints:
        if endpoint.hostname:
            hostnames.setdefault(endpoint.hostname.lower(), []).append(endpoint.address)
            for domain in domains.get(endpoint.service_id, ()):
                hostnames.setdefault(f"{endpoint.hostname}.{domain}".lower(), []).append(endpoint.address)
            reverse[endpoint.address] = endpoint.hostname
    reverse.update({service.virtual_ip: service.name for service in overlay.services if service.virtual_ip})
    serving = overlay.serving()
    names = _service_names(overlay.services, serving, hostnames)
    unserved = (service for service in overlay.services if service.service_id not in serving)
    for name, starting in _service_names(unserved, overlay.backends(), hostnames).items():
        names[name] = names[name] or starting  # by name, because services may share an alias
    return {
        "name": overlay.network.spec.name,
        "subnet": overlay.network.subnet,
        "names": {name: sorted(addresses) for name, addresses in {**hostnames, **names}.items()},
        "reverse": reverse,
        **(_large_services(overlay) if overlay.large else {}),
    }


def _service_names(
    services: Iterable[ServiceEndpoint], tasks_of: dict[str, list[str]], hostnames: dict[str, list[str]]
) -> dict[str, list[str]]:
    names: dict[str, list[str]] = {}
    for service in services:
        tasks = tasks_of.get(service.service_id, [])
        of_tasks = [alias.lower() for alias in service.task_aliases]
        hosts = {alias.lower(): hostname.lower() for alias, hostname in service.host_aliases.items()}
        for name in dict.fromkeys(map(str.lower, (service.name, *service.aliases, *of_tasks, *hosts))):
            if name in hosts:
                found = [address for address in hostnames.get(hosts[name], ()) if address in tasks]
            else:
                found = [service.virtual_ip] if service.virtual_ip and name not in of_tasks else tasks
            names.setdefault(name, []).extend(found)
            names.setdefault(f"tasks.{name}", []).extend(tasks)
    return names


def _large_services(overlay: OverlayView) -> Record:
    keys = {large.service_id: f"{large.network_id}/{large.service_id}" for large in overlay.large}
    names: dict[str, list[str]] = {}
    for service in overlay.services:
        own = (service.name, *service.aliases, *service.task_aliases, *service.host_aliases)
        if service.service_id not in keys:
            continue
        for name in own:
            names.setdefault(name.lower(), []).append(keys[service.service_id])
    return {"large": names, "sampled": [keys[large.service_id] for large in overlay.large if not large.whole]}


def resolv_conf(dns: types.DnsConfig | None, host: str) -> str:
    """The container's /etc/resolv.conf. `host`: the host's file; its search domains apply if the service has none."""
    search = _search_list(dns, host)
    options = list(dns.options) if dns is not None else []
    if not _sets_ndots(dns):
        options.append("ndots:0")  # a service's name wins over the same name in a search domain
    lines = [f"nameserver {RESOLVER_ADDRESS}"]
    if search:
        lines.append(f"search {' '.join(search)}")
    lines.append(f"options {' '.join(options)}")
    return "\n".join(lines) + "\n"


def searched_by_resolver(dns: types.DnsConfig | None, host: str) -> list[str]:
    """The search domains that the resolver applies for the container. With `ndots:0`, musl ignores them."""
    return [] if _sets_ndots(dns) else _search_list(dns, host)


def _sets_ndots(dns: types.DnsConfig | None) -> bool:
    return dns is not None and any(option.startswith("ndots:") for option in dns.options)


def _search_list(dns: types.DnsConfig | None, host: str) -> list[str]:
    search = list(dns.search) if dns is not None and dns.search else _search_domains(host)
    return [] if search == ["."] else search


def _search_domains(text: str) -> list[str]:
    found: list[str] = []
    for line in text.splitlines():
        words = line.split("#")[0].split()
        if words and words[0] in ("search", "domain"):
            found = words[1:]
    return found


def hosts_file(hostname: str, addresses: tuple[str, ...], extra: tuple[str, ...]) -> str:
    """The container's /etc/hosts. `extra`: "ADDRESS NAME …" lines.

    A repeated line would make `hostname -i` print the address twice. `localhost` is not ::1, because some clients try only
    the first address, and many servers listen only on IPv4."""
    named = {(address, name) for address, *names in map(str.split, extra) for name in names}
    lines = [
        "127.0.0.1\tlocalhost",
        "::1\tip6-localhost ip6-loopback",
        *("\t".join(line.split(maxsplit=1)) for line in extra),
        *(f"{address}\t{hostname}" for address in addresses if hostname and (address, hostname) not in named),
    ]
    return "\n".join(dict.fromkeys(lines)) + "\n"
