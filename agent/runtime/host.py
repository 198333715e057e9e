"""Detects what this host offers to containers: capabilities, resource limits, the OCI runtime, an init binary."""

import logging
import os
import resource
import shutil
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import ALL_CAPABILITIES
from swarm.host import oom
from swarm.host.cgroups import delegate_controllers
from swarm.host.durable import write_atomically
from swarm.host.labs import memory_in_lab
from swarm.host.process import missing_program

from agent.runtime import cgroups
from agent.runtime.spec.document import UNLIMITED, HostFacts

log = logging.getLogger(__name__)

_INIT_PROGRAMS = ("docker-init", "tini-static", "catatonit")  # statically linked, because images may lack a C library


def capabilities(status: str) -> frozenset[str]:
    """Returns the permitted capabilities. `status` is the text of /proc/self/status."""
    for line in status.splitlines():
        if line.startswith("CapPrm:"):
            bits = int(line.split()[1], 16)
            return frozenset(name for number, name in enumerate(ALL_CAPABILITIES) if bits >> number & 1)
    return frozenset()


def facts(apparmor_profile: str = "") -> HostFacts:
    held = capabilities(Path("/proc/self/status").read_text())
    limits = {}
    for attribute in dir(resource):
        if attribute.startswith("RLIMIT_"):
            hard = resource.getrlimit(getattr(resource, attribute))[1]
            limits[attribute.removeprefix("RLIMIT_").lower()] = UNLIMITED if hard == resource.RLIM_INFINITY else hard
    init = next((found for name in _INIT_PROGRAMS if (found := shutil.which(name))), None)
    return HostFacts(
        cgroup_version_2=cgroups.hierarchies().version_2_only,
        missing_controllers=cgroups.missing_controllers(cgroups.hierarchies()),
        counts_swap=cgroups.counts_swap(cgroups.hierarchies()),
        may_raise_limits="CAP_SYS_RESOURCE" in held,
        capabilities=held,
        hard_limits=limits,
        oom_score=oom.own_score(),
        memory_bytes=memory_in_lab() or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        init_program=Path(init).resolve() if init is not None else None,
        apparmor_profile=apparmor_profile,
        cpus=os.cpu_count() or 1,
    )


def prepare_cgroups() -> None:
    """Makes limits possible if this host is a container. Containers without limits also run if that fails."""
    try:
        delegate_controllers()
    except OSError as error:
        log.warning("memory limits will fail, because the root cgroup cannot hand down its controllers: %s", error)


def order_switch(run_dir: Path) -> Path:
    """The file that exists while `HostFacts.keeps_order` holds, which is while the host is in a swarm."""
    return run_dir / "production-first"


def program(name: str) -> Path:
    """Returns the path of an installed program. Also searches the sbin directories, which PATH may lack.

    Raises FailedPrecondition if the program is missing.
    """
    found = shutil.which(name) or shutil.which(
        name, path="/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin"
    )
    if found is None:
        raise missing_program(name)
    return Path(found)


def choose_runtime(wanted: str | None, scripts: Path | None = None) -> Path:
    """Returns the OCI runtime: the wanted one, else crun, because it needs half of runc's time, else runc.

    crun refuses hosts with hybrid cgroups. There it runs through a script in the directory `scripts`. Without
    `scripts` the choice is runc. Raises FailedPrecondition if none can work, and OSError."""
    if wanted is not None and "/" in wanted:
        return Path(wanted)
    groups = cgroups.hierarchies()
    hybrid = groups.unified if groups.controllers else None
    if wanted == "runc" or (wanted is None and hybrid is not None and scripts is None):
        return program("runc")
    try:
        crun = program("crun")
    except FailedPrecondition:
        if wanted is not None:
            raise
        return program("runc")
    return crun if hybrid is None or scripts is None else _script(crun, hybrid, scripts / "crun")


def _script(crun: Path, unified: Path, path: Path) -> Path:
    """Writes a script that hides the hierarchy of version 2 from crun. It has no controllers, so crun does not need it."""
    text = (
        "#!/bin/sh\n"
        "exec unshare --mount --propagation unchanged sh -c "  # or no container could share its mounts with the host
        f"'mount --make-private {unified} && "
        f'mount -t tmpfs -o size=1m swarm {unified} && exec {crun} "$@"\' crun "$@"\n'
    )
    if not path.exists() or path.read_text() != text:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_atomically(path, text.encode(), 0o755, synced=False)
    return path
