"""Runs the `RUN` steps of a build in containers with the same restrictions as tasks.

buildah starts these containers, but instead of the OCI runtime it calls our script. For each new container the script
runs `step_runtime`. It replaces buildah's settings for namespaces, capabilities, system calls, devices and
cgroups with those of a task with default settings.

When a build finishes, all processes that its steps left running are killed.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import shlex
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from swarm.errors import InternalError, SwarmError
from swarm.host.python import python

from agent.images import step_runtime
from agent.images.build import network as build_network
from agent.images.build.instructions import DOCUMENTS
from agent.images.build.network import BuildNetworks
from agent.images.interface import HOST_NETWORK
from agent.runtime import cgroups, host
from agent.runtime.interface import ContainerSettings
from agent.runtime.spec.document import HostFacts, specification
from agent.runtime.spec.users import Identity

log = logging.getLogger(__name__)

_CGROUP_ATTEMPTS = 200
_CGROUP_RETRY_DELAY = 0.02  # seconds
# Settings of the process that the step itself decides.
_SET_BY_STEP = ("args", "env", "cwd", "user", "terminal")


def confinement(facts: HostFacts, network_namespace: Path | None, cgroup_path: str) -> dict[str, Any]:
    """Returns the parts of the OCI specification that a step's container shares with a task with default settings."""
    settings = ContainerSettings(
        id="",
        rootfs=Path("/"),
        arguments=("RUN",),
        environment=(),
        directory="",
        user="",
        hostname="",
        network_namespace=network_namespace,
        log_path=Path("/"),
    )
    document = specification(settings, Identity(0, 0, (), "/"), facts, cgroup_path).document
    process = {name: value for name, value in document["process"].items() if name not in _SET_BY_STEP}
    return {"process": process, "linux": document["linux"], "mounts": document["mounts"]}


class Steps:
    """Prepares the containers for the build steps of one node.

    `run_dir` holds the network namespaces of builds. Their cgroups are created below `cgroup_parent`. The
    AppArmor profile must already be loaded.
    """

    def __init__(self, run_dir: Path, cgroup_parent: str, apparmor_profile: str = "") -> None:
        self._directory = run_dir / "builds"  # network namespaces
        self._networks = BuildNetworks(self._directory)
        self._cgroup_parent = cgroup_parent
        self._apparmor_profile = apparmor_profile

    @contextlib.asynccontextmanager
    async def contained(
        self, scratch: Path, context: Path, store: Path, driver: str, network: Path | None = None
    ) -> AsyncIterator[list[str]]:
        """Yields the options that make `buildah build` run its steps in restricted containers.

        `scratch` is an empty directory for this build. `store` is the root of the image store. `network`: see `BuildInputs`.
        """
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        async with self._networks.open(scratch) as own:
            group = _group(own)  # so `clear` finds it, whichever network the steps use
            namespace = None if network == HOST_NETWORK else network or own
            joining = (f"ns:{namespace}", "--dns", build_network.NAMESERVER) if namespace else ("host",)
            runtime = [str(host.choose_runtime(None)), "--root", str(scratch / "runtime-state")]
            described = confinement(
                host.facts(self._apparmor_profile), namespace, f"/{self._cgroup_parent.strip('/')}/{group}"
            )
            described["runtime"] = runtime
            # Steps may mount the contexts, volumes of images, and the layers of the vfs driver.
            places = (context, scratch / DOCUMENTS, store / f"{driver}-containers", store / "vfs" / "dir")
            described["places"] = [str(path) for path in places]
            described["layers"] = str(store)
            file = scratch / "confinement.json"
            file.write_text(json.dumps(described))
            try:
                yield [
                    *("--isolation", "oci", "--runtime", str(_script(scratch, runtime, file))),
                    *("--network", *joining),
                ]
            finally:
                await asyncio.shield(self._remove_cgroup(group))

    async def clear(self) -> None:
        """Removes processes, cgroups and networks that the builds of an earlier daemon left."""
        try:
            for namespace in self._directory.glob("*"):
                await self._remove_cgroup(_group(namespace))
            await self._networks.clear()
        except (SwarmError, OSError) as error:
            log.warning("cannot clean up after an earlier build: %s", error)

    async def _remove_cgroup(self, group: str) -> None:
        hierarchies = cgroups.hierarchies()
        for _ in range(_CGROUP_ATTEMPTS):
            cgroups.kill(hierarchies, self._cgroup_parent, group)
            if cgroups.remove(hierarchies, self._cgroup_parent, group):
                return
            await asyncio.sleep(_CGROUP_RETRY_DELAY)
        raise InternalError(f"the cgroup {group} is still busy; processes of a build do not exit")


def _group(namespace: Path) -> str:
    return f"build-{namespace.name}"


def _script(scratch: Path, runtime: list[str], file: Path) -> Path:
    """Writes the script that buildah calls as its OCI runtime. It starts Python only for the command `create`."""
    script = scratch / "runtime"
    create = python("-I", "-S", str(Path(step_runtime.__file__)), str(file))
    # Clear buildah's environment, because it contains the build arguments.
    become = 'exec env -i "PATH=$PATH" "TMPDIR=$TMPDIR"'
    script.write_text(
        f'#!/bin/sh\n[ "$1" = create ] && {become} {shlex.join(create)} "$@"\n{become} {shlex.join(runtime)} "$@"\n'
    )
    script.chmod(0o700)
    return script
