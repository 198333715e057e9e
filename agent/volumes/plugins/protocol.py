"""Docker's plugin protocol: each call posts a JSON object, and gets one back."""

import asyncio
import json
import socket
import ssl
import struct
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition
from swarm.host.tls import client_context
from swarm.text.escaping import one_line

from agent.host.mounting import is_private_to
from agent.runtime.masks import Masks

MEDIA_TYPE = "application/vnd.docker.plugins.v1.2+json"
MAX_RESPONSE = 1 << 20  # bytes
MAX_MESSAGE = 300  # characters
MIN_SECRET = 4  # characters; hiding values such as 0 would make messages unreadable
_PEER = struct.Struct("3i")  # struct ucred


class PluginError(FailedPrecondition):
    """A volume plugin has failed. `problem` is the part of the message after "the volume plugin NAME"."""

    def __init__(self, plugin: str, problem: str) -> None:
        super().__init__(f"the volume plugin {plugin} {problem}")
        self.problem = problem


class PluginDown(PluginError):
    """The plugin is missing or gave no usable response. It may have carried out the call nevertheless."""


class PluginRefused(PluginError):
    """The plugin answered with an error, or returned a mount point that cannot be used."""


@dataclass(frozen=True)
class Endpoint:
    """Where a plugin listens."""

    name: str
    address: str  # unix://PATH, or tcp://, http:// or https:// with HOST:PORT
    tls: Mapping[str, Any] = field(default_factory=dict)  # Docker's TLSConfig, with keys in lower case
    # Its directories that the host sees, and their paths on the host.
    directories: Mapping[str, Path] = field(default_factory=lambda: {"/": Path("/")})
    secrets: tuple[str, ...] = field(default=(), repr=False)  # no error shows them

    async def call(self, method: str, timeout: float, **arguments: object) -> dict[str, Any]:
        """Calls a method of the plugin. Returns the JSON response, with keys in lower case. Raises PluginError."""
        from swarm.http import client as http

        scheme, _, place = self.address.partition("://")
        is_local = scheme == "unix"
        try:
            tls = (
                await asyncio.to_thread(self._tls_context) if not is_local and (self.tls or scheme == "https") else None
            )
            async with asyncio.timeout(timeout):
                response = await http.fetch(
                    "POST",
                    f"{'https' if tls else 'http'}://{'plugin' if is_local else place.partition('/')[0]}/{method}",
                    {"Accept": MEDIA_TYPE, "Content-Type": MEDIA_TYPE},
                    json.dumps(arguments).encode(),
                    max_body=MAX_RESPONSE,
                    tls=tls,
                    unix_socket=place if is_local else None,
                )
        except TimeoutError:
            raise PluginDown(self.name, f"did not answer within {timeout:g} s") from None
        except (http.HttpError, OSError) as error:
            raise PluginDown(self.name, f"does not answer: {error}") from error
        parsed, action = parse_json_with_lowercase_keys(response.body), method.partition(".")[2]
        if parsed is None and response.status == 200 and response.body.strip():  # perhaps an error that was cut off
            raise PluginDown(self.name, f"answered {action} with invalid JSON")
        found = parsed or {}
        if response.status != 200 or found.get("err"):
            reason = str(found.get("err") or response.body.decode(errors="replace") or f"status {response.status}")
            raise PluginRefused(self.name, f"refused {action}: {sanitize_message(reason, self.secrets)}")
        return found

    def to_host_path(self, mountpoint: object) -> Path:
        """Translates a mount point that the plugin returned into a path on the host.

        Raises PluginRefused if the host cannot see it."""
        path = Path(str(mountpoint))
        if self._is_private_mount(path):
            raise PluginRefused(
                self.name,
                "mounts volumes in a private mount namespace, so containers cannot see them; "
                "run it in the host's mount namespace, or with shared mount propagation",
            )
        for inner in sorted(self.directories, reverse=True):
            if path.is_relative_to(inner) and ".." not in path.parts and str(path).isprintable():
                return self.directories[inner] / path.relative_to(inner)
        raise PluginRefused(self.name, f"returned the mount point {str(mountpoint)[:80]!r}, which the host cannot see")

    def _is_private_mount(self, path: Path) -> bool:
        """Whether the plugin's mount at this path exists only in the plugin's mount namespace.

        The host would then see an empty directory. Returns False if the plugin's process cannot be found or inspected."""
        if self.address.startswith("unix://"):
            with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
                connection.setblocking(False)
                connection.connect(self.address.removeprefix("unix://"))
                pid, _, _ = _PEER.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
                return is_private_to(pid, path)
        return False

    def _tls_context(self) -> ssl.SSLContext:
        authority, certificate, key = (str(self.tls.get(name) or "") for name in ("cafile", "certfile", "keyfile"))
        try:
            context = client_context(authority or None)
            if certificate:
                context.load_cert_chain(certificate, key or None)
        except OSError as error:
            raise PluginDown(self.name, f"has a TLSConfig whose files cannot be used: {error.strerror}") from error
        if self.tls.get("insecureskipverify") is True:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context


def parse_json_with_lowercase_keys(text: bytes) -> dict[str, Any] | None:
    """Parses a JSON object and converts its keys to lower case, because Docker ignores their case.

    Returns an empty dict if `text` is JSON but not an object, and None if it is not JSON."""
    try:
        found = json.loads(text, object_hook=lambda each: {key.lower(): value for key, value in each.items()})
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) else {}


def masks_for_secrets(secrets: Iterable[str]) -> Masks:
    """Returns the masks that hide these secrets in a text. Secrets shorter than MIN_SECRET stay visible."""
    return Masks.of(each.encode() for each in secrets if len(each) >= MIN_SECRET)


def sanitize_message(message: str, secrets: Iterable[str]) -> str:
    """Makes a plugin's message safe for a status that read-only users see: one line of limited length, without the
    `secrets`."""
    text = masks_for_secrets(secrets).hide_in_text(message)
    return one_line(" ".join(text.split()).encode(errors="replace").decode())[:MAX_MESSAGE]
