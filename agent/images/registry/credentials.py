"""The registry credentials with which this node pulls, pushes and builds.

If there are several for a registry, the first of these is used:

1. those of the request: of a user, or of the service that needs the image;
2. the swarm's (`swarmctl login`), which the managers send with each session;
3. this host's (`docker login`, `podman login`), in the files where buildah looks for them.

If the registry refuses the first or second one, pulls and lookups try the host's, which a credential helper may renew.

The file with all of them is a temporary one. buildah picks the credentials of each registry that it talks to, mirrors included.
"""

import asyncio
import base64
import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.host.docker_logins import docker_config, encoded, login_from, one_per_registry, read_config, server_of
from swarm.specs.images.registries import find_login, registry_name
from swarm.v1.types_pb2 import LoginSpec

from agent.images.registry.sources import user_home

log = logging.getLogger(__name__)

type OwnLogins = Callable[[], Awaitable[Iterable[LoginSpec]]]  # asked only if an image must be pulled
SESSION_TIMEOUT = 10.0  # seconds to wait for the managers' credentials after a start


class Logins:
    """The credentials for registries.

    `use` sets the swarm's credentials. Between `expect` and `use`, readers wait for a while."""

    def __init__(self, session_timeout: float = SESSION_TIMEOUT) -> None:
        self._session_timeout = session_timeout
        self._swarm: dict[str, LoginSpec] = {}
        self._known = asyncio.Event()
        self._known.set()

    def expect(self) -> None:
        """Marks the credentials as unknown, because the managers will send them soon."""
        self._known.clear()

    def use(self, logins: Iterable[LoginSpec]) -> None:
        self._swarm = {login.name: login for login in logins}
        self._known.set()

    async def of_swarm(self) -> Mapping[str, LoginSpec]:
        """The swarm's credentials, by registry."""
        try:
            async with asyncio.timeout(self._session_timeout):
                await self._known.wait()
        except TimeoutError:
            log.warning("no manager has sent the registry credentials yet; continuing without them")
        return self._swarm

    async def find(self, registry: str, path: str = "") -> LoginSpec | None:
        """The swarm's credentials for a registry, or else this host's for the repository `path` in it.

        Raises SwarmError if a credential helper fails."""
        found = find_login((await self.of_swarm()).values(), registry)
        return found or await _host_login(registry_name(registry), path)

    async def fallback(self, registry: str, auth: str, path: str = "") -> str:
        """The host's credentials as an `auth`, after the registry has refused `auth` or the swarm's. Empty if it has no
        other."""
        name = registry_name(registry)
        refused = auth or auth_of((await self.of_swarm()).values(), name)
        try:
            login = await _host_login(name, path) if refused else None
        except SwarmError as error:
            log.warning("%s", error)
            return ""
        other = auth_of([login] if login else [], name)
        return other if other != refused else ""

    async def file(self, registry: str = "", auth: str = "") -> dict[str, Any]:
        """The content of a file for buildah with all credentials. Those of the request are `auth` for `registry`.

        Raises InvalidArgument if `auth` is malformed."""
        logins = dict(await self.of_swarm())
        if registry and (login := find_login(logins.values(), registry)):
            logins[registry_name(registry)] = login  # buildah knows no other spelling
        if auth:
            username, password = check_auth(auth)
            logins[registry_name(registry)] = LoginSpec(username=username, password=password)
        merged = await _of_host(registry and registry_name(registry))
        for table in merged.values():  # even credentials for a part of the registry would precede ours
            for key in [key for key in table if registry_name(key) in logins]:
                del table[key]
        merged["auths"].update({server_of(name): encoded(login) for name, login in logins.items()})
        return merged


async def no_logins() -> Iterable[LoginSpec]:
    return ()


def auth_of(logins: Iterable[LoginSpec], registry: str) -> str:
    """The credentials for a registry as base64 of `user:password`. Empty if there are none."""
    found = find_login(logins, registry)
    return "" if found is None else base64.b64encode(f"{found.username}:{found.password}".encode()).decode()


def check_auth(auth: str) -> tuple[str, str]:
    """Returns (user, password) from base64 of `user:password`. Raises InvalidArgument if it is malformed."""
    try:
        user, colon, password = base64.b64decode(auth, validate=True).decode().partition(":")
    except ValueError as error:
        raise InvalidArgument("the registry's credentials are not base64 of user:password") from error
    if not colon or not user:
        raise InvalidArgument("the registry's credentials are not base64 of user:password")
    return user, password


def host_files() -> list[Path]:
    """The files where buildah looks for credentials, the most important first."""
    home = user_home()
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    first = Path(f"{runtime}/containers" if runtime else f"/run/containers/{os.getuid()}", "auth.json")
    return [
        Path(os.environ.get("REGISTRY_AUTH_FILE") or first),
        Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config", "containers/auth.json"),
        docker_config(home),
    ]


async def _host_login(registry: str, path: str) -> LoginSpec | None:
    """The host's credentials for a repository. Those for the longest part of its name count, such as `HOST/team`."""
    config = await _of_host(registry)
    parts = [f"{registry}/{part}" for part in (PurePosixPath(path), *PurePosixPath(path).parents)]
    entry = next(filter(None, map(config["auths"].get, (*parts, server_of(registry)))), None)
    return await login_from({**config, "auths": {server_of(registry): entry}}, registry)


async def _of_host(registry: str) -> dict[str, Any]:
    """The credentials in all of the host's files. If several have one for a registry, the first file's is taken.

    buildah does not know `credsStore`, so this asks that helper: for `registry`, or for all if that is empty."""
    merged: dict[str, Any] = {"auths": {}, "credHelpers": {}}
    for path in host_files():
        try:
            config = read_config(path)
        except InvalidArgument as error:
            log.warning("%s", error)
            continue
        if isinstance(config.get("auths"), dict):
            config["auths"] = one_per_registry(config["auths"])
        if config.get("credsStore") and isinstance(config.get("auths"), dict):
            for key, entry in config["auths"].items():  # Docker leaves an empty entry for each stored login
                if not entry and registry in ("", registry_name(key)):
                    config["auths"][key] = await _stored(config, registry_name(key))
        if config.get("credsStore") and registry and not _names(config, registry):  # as ECR's helper needs no login
            stored = await _stored(config, registry)
            merged["auths"] = {server_of(registry): stored, **merged["auths"]} if stored else merged["auths"]
        for name, table in merged.items():
            found = config.get(name)
            merged[name] = {**found, **table} if isinstance(found, dict) else table
    return merged


def _names(config: Mapping[str, Any], registry: str) -> bool:
    tables = (config.get("auths"), config.get("credHelpers"))
    return any(registry_name(key) == registry for table in tables if isinstance(table, dict) for key in table)


async def _stored(config: Mapping[str, Any], registry: str) -> dict[str, str]:
    """The entry for `auths`. Empty if the helper fails, because public images need no credentials."""
    try:
        login = await login_from(config, registry)
    except SwarmError as error:
        log.warning("%s", error)
        return {}
    return encoded(login) if login else {}
