"""Builds the OCI specification of a container that does not start yet, for its errors and warnings. Does no I/O."""

from dataclasses import replace
from pathlib import Path

from agent.runtime.interface import ContainerSettings
from agent.runtime.spec.access import NamespacePeer, peers_of, with_access
from agent.runtime.spec.document import HostFacts, Specification, specification
from agent.runtime.spec.users import Identity

SOMEWHERE = Path("/")  # stands for a path that exists only at the start


def dry_run(settings: ContainerSettings, host: HostFacts) -> Specification:
    """Builds a container's specification only to check its settings.

    It assumes whatever may still come before the start: programs of the host, other containers, and the user.

    Raises InvalidArgument."""
    host = replace(host, missing_controllers=(), init_program=SOMEWHERE, apparmor_profile="any")
    built = specification(settings, Identity(uid=0, gid=0, groups=(), home="/"), host, "/")
    if settings.access is None:
        return built
    return with_access(
        built, settings.access, host, dict.fromkeys(peers_of(settings.access), NamespacePeer(1, SOMEWHERE))
    )
