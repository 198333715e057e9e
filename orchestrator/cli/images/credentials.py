"""The user's registry credentials, which `docker login` stored on the machine where the command runs.

Credentials are only sent for images of their registry. So commands must know which registry an image name without a host means.
"""

import asyncio
import base64

from swarm.basics.errors import SwarmError
from swarm.host.docker_logins import docker_config, login_from, read_config
from swarm.specs.images.references import parse_image_reference, registry_of
from swarm.v1.types_pb2 import LoginSpec
lazy from swarm.v1.control_pb2 import GetClusterRequest

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
lazy from orchestrator.client.session import Session


def own_login(registry: str) -> LoginSpec | None:
    """The user's credentials for a registry. Raises SwarmError if Docker's configuration or a credential helper fails."""
    config = read_config(docker_config())
    return asyncio.run(login_from(config, registry)) if has_logins(config) else None


def has_logins(config: dict[str, object]) -> bool:
    return any(config.get(key) for key in ("auths", "credHelpers", "credsStore"))


def service_login(managers: Managers, image: str) -> LoginSpec | None:
    """The user's credentials for the image of a service, for `--with-registry-auth`. Raises what `own_login` raises."""
    default = ""
    if not parse_image_reference(image).registry:
        default = managers.call(lambda stub: stub.GetCluster, GetClusterRequest()).cluster.spec.default_registry
    return own_login(registry_of(image, default))


def image_auth(client: Session, image: str) -> str:
    """The user's credentials for an image of this host, as base64 of `user:password`. Empty if there are none.

    Many images need no credentials. So if they cannot be read, the command prints a warning and continues."""
    try:
        if not has_logins(read_config(docker_config())):
            return ""
        default = ""
        if not parse_image_reference(image).registry:
            # Only a node of a swarm says which registry it would send the credentials to.
            known = [state.default_registry for state in client.states() if state.HasField("default_registry")]
            if not known:
                return ""
            default = known[0]
        found = own_login(registry_of(image, default))
    except SwarmError as error:
        output.note(f"Warning: {error}")
        return ""
    return "" if found is None else base64.b64encode(f"{found.username}:{found.password}".encode()).decode()
