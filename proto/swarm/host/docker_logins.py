"""Finds registry credentials where Docker keeps them: in a configuration file, or in a credential helper that the file names.

`config.json` of Docker and `auth.json` of podman have the same format:

* `auths` has the credentials themselves, by registry. Docker Hub is `https://index.docker.io/v1/`, and old files have URLs.
* `credHelpers` names a helper for single registries, and `credsStore` one for all others. If there is a helper, `auths`
  is ignored. It is called `docker-credential-NAME get` with the registry on its stdin.
"""

import base64
import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument, SwarmError
from swarm.host.process import run
from swarm.specs.images.registries import PUBLIC_REGISTRY, registry_name
from swarm.v1.types_pb2 import LoginSpec

PUBLIC_SERVER = "https://index.docker.io/v1/"  # Docker's name of Docker Hub in credentials
IDENTITY_TOKEN = "<token>"  # the user name of credentials whose password is an identity token
HELPER_TIMEOUT = 60.0  # seconds; the user may have to unlock the store
# `docker login` through a browser stores these beside the login. They are no passwords of the registry.
_BROWSER_TOKENS = (f"{PUBLIC_SERVER}access-token", f"{PUBLIC_SERVER}refresh-token")
_NO_LOGIN = "credentials not found in native keychain"  # printed by all credential helpers


def docker_config(home: Path | None = None) -> Path:
    """The configuration file of Docker's command line."""
    directory = os.environ.get("DOCKER_CONFIG")
    return (Path(directory) if directory else (home or Path.home()) / ".docker") / "config.json"


def read_config(path: Path) -> dict[str, Any]:
    """The content of a configuration file. Empty if there is none. Raises InvalidArgument."""
    try:
        content = json.loads(path.read_bytes())  # accepts a byte order mark
    except FileNotFoundError, NotADirectoryError:
        return {}
    except (OSError, ValueError, RecursionError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise InvalidArgument(f"{path} cannot be read, so no login was taken from it: {reason}") from error
    return content if isinstance(content, dict) else {}


async def login_from(config: Mapping[str, Any], registry: str, *, timeout: float = HELPER_TIMEOUT) -> LoginSpec | None:
    """The credentials for `registry` (`registry_name`), or None. Raises SwarmError if a credential helper fails."""
    helper = _entry(config.get("credHelpers"), registry) or config.get("credsStore")
    if helper:
        return await _from_helper(f"docker-credential-{helper}", registry, timeout)
    return decoded(registry, _entry(config.get("auths"), registry))


def _entry(table: Any, registry: str) -> Any:
    """The entry of a registry. Its exact name comes before other ways to write it."""
    if not isinstance(table, dict):
        return None
    if server_of(registry) in table:
        return table[server_of(registry)]
    logins = ((key, value) for key, value in table.items() if key not in _BROWSER_TOKENS)
    return next((value for key, value in logins if registry_name(key) == registry), None)


def one_per_registry(auths: Mapping[str, Any]) -> dict[str, Any]:
    """Keeps only the entry that `login_from` takes for each registry, and those for parts of one, such as `HOST/team`.

    buildah takes any of the entries that mean one host, by chance."""
    parts = {key: entry for key, entry in auths.items() if "/" in key and "://" not in key}
    whole = {key: entry for key, entry in auths.items() if key not in (*parts, *_BROWSER_TOKENS)}
    return {server_of(name): _entry(whole, name) for name in map(registry_name, whole)} | parts


def server_of(registry: str) -> str:
    """The name that Docker gives a registry in its credentials."""
    return PUBLIC_SERVER if registry == PUBLIC_REGISTRY else registry


def decoded(registry: str, entry: Any) -> LoginSpec | None:
    """The credentials in an entry of `auths`, or in Docker's `X-Registry-Auth`. None if it has none or is malformed."""
    if not isinstance(entry, dict):
        return None
    fields = {name: value for name, value in entry.items() if isinstance(value, str) and value}
    if "identitytoken" in fields:
        return LoginSpec(name=registry, username=IDENTITY_TOKEN, password=fields["identitytoken"])
    username, password = fields.get("username", ""), fields.get("password", "")
    if "auth" in fields:
        try:
            username, _, password = base64.b64decode(fields["auth"]).decode().partition(":")
        except ValueError:
            return None
    password = password.strip("\0")  # old versions of Docker padded it
    return LoginSpec(name=registry, username=username, password=password) if username and password else None


def encoded(login: LoginSpec) -> dict[str, str]:
    """The entry of `auths` for these credentials."""
    if login.username == IDENTITY_TOKEN:
        return {"auth": _base64(f"{IDENTITY_TOKEN}:"), "identitytoken": login.password}
    return {"auth": _base64(f"{login.username}:{login.password}")}


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


async def _from_helper(program: str, registry: str, timeout: float) -> LoginSpec | None:
    subject = f"the login for {registry} cannot be read"
    try:
        done = await run([program, "get"], stdin=server_of(registry).encode(), timeout=timeout, check=False)
    except FailedPrecondition:
        raise FailedPrecondition(
            f"{subject}: Docker's configuration names the program `{program}`, which is not installed"
        ) from None
    except SwarmError as error:
        raise type(error)(f"{subject}: {error}") from error
    if done.exit_code:
        complaint = done.complaint.strip()
        if _NO_LOGIN in complaint:
            return None
        raise FailedPrecondition(f"{subject}: `{program} get` failed: {complaint or f'exit code {done.exit_code}'}")
    try:
        answer = json.loads(done.stdout)
        username, password = str(answer["Username"]), str(answer["Secret"])
    except ValueError, KeyError, TypeError, RecursionError:
        raise FailedPrecondition(f"{subject}: `{program} get` did not answer with a login") from None
    return LoginSpec(name=registry, username=username, password=password) if username and password else None
