"""The entry point of `swarmd`, the node daemon: options, logging, the lock on the state directory, and the parts
that do I/O."""

import asyncio
import os
import random
import sys
from collections.abc import Sequence
from contextlib import nullcontext

from swarm.host import footprint, logs, oom
from swarm.host.python import start_again
from swarm.text.escaping import one_line

from agent.node.options import Options, parse


def main(arguments: Sequence[str] | None = None) -> None:
    """Entry point. Exits with the code of the error that stopped it."""
    footprint.bound_heaps()
    options = parse(arguments)
    # Children start through vfork and exec, so gRPC's fork handlers would only slow them down and log about it.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    from agent.host import systemd

    unit = systemd.own_unit()
    if unit:
        os.environ[logs.UNIT] = systemd.MAIN_UNIT if options.shut_down else unit
    logs.set_up(options.log_level.upper(), options.log_file, name="swarmd")
    from swarm.basics.errors import SwarmError
    from swarm.host.linux import become_subreaper
    from swarm.rpc import loop

    from agent.node import cleanup_delay, ipv6_ports, shutdown
    from agent.node.children import lock_state, raise_open_files
    from agent.node.docker_socket import DockerSocket
    from agent.runtime.helpers import kept_in_unit
    from agent.runtime.host import prepare_cgroups

    try:
        if options.shut_down:
            if (left := loop.run(shutdown.left_to_do())) is None:
                return
            options = left
        lock = lock_state(options.state)
        cleanup_delay.note_first_start(options.state)
        ipv6_ports.store_default(options.state)
        if unit == systemd.MAIN_UNIT:
            shutdown.expect(sys.argv[1:] if arguments is None else arguments)
        become_subreaper()
        raise_open_files()
        prepare_cgroups()
        if oom.own_score() == oom.ORDINARY:  # any other is the operator's choice
            oom.set_score(os.getpid(), oom.DAEMON)
        with lock, kept_in_unit(options.cgroup_parent) if unit else nullcontext():
            with_host, restarts = loop.run(_run(options))
            if with_host and unit == systemd.MAIN_UNIT:
                shutdown.NOTE.unlink(missing_ok=True)
            elif unit and not with_host and not restarts:
                DockerSocket(options).leave_stand_in()
        if restarts:
            start_again()
    except SwarmError as error:
        print(f"swarmd: {one_line(str(error))}", file=sys.stderr)  # noqa: T201 – also if the log is a file
        raise SystemExit(error.exit_code) from error


async def _run(options: Options) -> tuple[bool, bool]:
    """Builds the daemon from its parts, and runs it.

    Returns whether the daemon stopped with its host, and whether it should start again."""
    from swarm.basics.clock import SystemClock
    from swarm.concurrency.supervision import Supervisor
    from swarm.host import stalls
    from swarm.identity.peers import TlsFiles

    from agent.daemon import Daemon
    from agent.host.layout import Directories
    from agent.host.trash import TRASH
    from agent.images.store import BuildahImages
    from agent.network.plane import LinuxDataPlane
    from agent.node.memory.keeper import MemoryKeeper
    from agent.node.memory.kills import KernelLog
    from agent.node.succession.replacement import MARK, THIS_CODE, replace_outdated
    from agent.runtime.apparmor import load_profile
    from agent.runtime.cgroups import hierarchies
    from agent.runtime.oci import OciRuntime
    from agent.tasks.files import mount_secrets_tmpfs

    options.run.mkdir(parents=True, exist_ok=True, mode=0o755)
    os.environ[MARK] = THIS_CODE
    await replace_outdated(options.run, options.state)
    directories = Directories(options.state, options.run)
    mount_secrets_tmpfs(directories.files)
    profile = await load_profile()
    tls = TlsFiles(options.certificates)
    images = BuildahImages(
        options.state,
        options.run,
        tls,
        cgroup_parent=options.cgroup_parent,
        apparmor_profile=profile,
        build_cache_bytes=options.build_cache_bytes,
    )
    await images.builder.recover()
    supervisor = Supervisor("swarmd", SystemClock(), random.Random())
    daemon = Daemon(
        options,
        OciRuntime(options.state, options.run, options.cgroup_parent, apparmor_profile=profile, supervisor=supervisor),
        images,
        LinuxDataPlane(options.state, options.run, ipv6_ports=options.ipv6_ports, supervisor=supervisor),
        clock=SystemClock(),
        rng=random.Random(),
        use_registry=images.use_registry,
        supervisor=supervisor,
        peers=images.peers,
        memory=MemoryKeeper(options.run, options.cgroup_parent, hierarchies(), KernelLog()),
    )
    with stalls.reported(asyncio.get_running_loop()), TRASH.opened(directories.trash):
        with_host = await daemon.run()
    return with_host, daemon.restarts and not with_host


if __name__ == "__main__":
    main()
