"""The commands of HAProxy's runtime API that turn one configuration into another. Pure.

The order keeps every route served: new tasks come first, and old ones leave last.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from agent.proxy.configuration import CERTIFICATES, BackendServer, Configuration, certificate_file

MAX_CERTIFICATES = 50  # a reload reads more of them faster, and without delaying requests


class ProxyCommand(NamedTuple):
    text: str
    success: str = ""  # a part of the answer. HAProxy has no status codes; most commands succeed with an empty answer

    def succeeded(self, answer: str) -> bool:
        return self.success in answer if self.success else not answer.strip()


def commands_between(
    old: Configuration, new: Configuration, retired: Mapping[str, BackendServer]
) -> list[ProxyCommand] | None:
    """The commands that turn the old configuration into the new one.

    None if the change needs a reload. `retired`: servers that earlier commands disabled, but HAProxy still has."""
    current = {**{path: BackendServer(one.settings, one.weight, False) for path, one in retired.items()}, **old.servers}
    renewed = [domain for domain, pem in new.certificates.items() if old.certificates.get(domain) != pem]
    if (
        (old.fixed_files, old.backends) != (new.fixed_files, new.backends)
        or old.certificates.keys() - new.certificates.keys()  # HAProxy cannot remove its first certificate
        or len(renewed) > MAX_CERTIFICATES
        or any(current.get(path, server).settings != server.settings for path, server in new.servers.items())
    ):
        return None
    changed = {path: server for path, server in new.servers.items() if current.get(path) != server}
    leaving = [path for path, one in old.servers.items() if one.enabled and not _is_enabled(new, path)]
    return [
        *(one for domain in renewed for one in _load(domain, new.certificates[domain], domain in old.certificates)),
        *(
            one
            for path, server in sorted(changed.items(), key=lambda item: -item[1].weight)
            for one in _serve(path, current.get(path), server)
        ),
        *(one for name, entries in new.maps.items() for one in update_map(name, old.maps[name], entries)),
        *(ProxyCommand(f"disable server {path}") for path in leaving),
    ]


def _is_enabled(configuration: Configuration, path: str) -> bool:
    return path in configuration.servers and configuration.servers[path].enabled


def _load(domain: str, pem: str, exists: bool) -> Iterator[ProxyCommand]:
    file = certificate_file(domain)
    if not exists:
        yield ProxyCommand(f"new ssl cert {file}", "New empty certificate store")
    yield ProxyCommand(f"set ssl cert {file} <<\n{pem}", "Transaction")
    yield ProxyCommand(f"commit ssl cert {file}", "Success!")
    if not exists:
        yield ProxyCommand(f"add ssl crt-list {CERTIFICATES} <<\n{file} {domain}\n", "Success!")


def _serve(path: str, old: BackendServer | None, new: BackendServer) -> Iterator[ProxyCommand]:
    if old is None:
        yield ProxyCommand(f"add server {path} {new.settings} weight {new.weight}", "New server registered")
        yield ProxyCommand(f"enable health {path}")
    elif old.weight != new.weight:
        yield ProxyCommand(f"set weight {path} {new.weight}")
    if new.enabled and not (old and old.enabled):
        yield ProxyCommand(f"enable server {path}")


def update_map(name: str, old: Mapping[str, str], new: Mapping[str, str]) -> Iterator[ProxyCommand]:
    for key, value in new.items():
        if old.get(key) != value:
            yield ProxyCommand(f"{'set' if key in old else 'add'} map {name} {key} {value}")
    yield from (ProxyCommand(f"del map {name} {key}") for key in old if key not in new)
