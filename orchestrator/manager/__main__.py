"""`python -m orchestrator.manager init | run | recover | restore | rejoin | inspect`: see `options` for the arguments.

All commands except `run` print one line of JSON. `init` prints {"node_id", "cluster_id"}. If a command fails, it prints
one sentence on stderr and exits with a code from `swarm.basics.errors`. Two codes are added here: 11 if this manager's data on
disk is damaged, and 12 if a newer version wrote it.
"""

import asyncio
import json
import logging
import os
import random
import signal
import sys
from collections.abc import Sequence
from dataclasses import replace

from swarm.basics.clock import SystemClock
from swarm.basics.errors import InternalError, ResourceExhausted, SwarmError, is_disk_full
from swarm.basics.ids import id_source
from swarm.host import footprint, logs
from swarm.rpc import loop
from swarm.text.escaping import one_line

from orchestrator.manager.options import InitOptions, OfflineOptions, RunOptions, parse

EXIT_DAMAGED = 11
EXIT_TOO_OLD = 12


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command; returns the process's exit code."""
    footprint.bound_heaps()
    options = parse(arguments)
    logs.set_up(options.log_level.upper() if isinstance(options, RunOptions) else "INFO", name="swarm-manager")
    try:
        if isinstance(options, InitOptions):
            _init(options)
        elif isinstance(options, OfflineOptions):
            _offline(options)
        else:
            _run(options)
    except SwarmError as error:
        sys.stderr.write(f"error: {one_line(str(error))}\n")
        return exit_code(error)
    except OSError as error:  # the disk may be full, damaged or not writable
        if isinstance(options, RunOptions):
            logging.getLogger(__name__).exception("the manager failed")
        where = f"{error.filename}: " if error.filename else ""
        sys.stderr.write(f"error: {where}{error.strerror or error}\n")
        return (ResourceExhausted if is_disk_full(error) else InternalError).exit_code
    return 0


def _init(options: InitOptions) -> None:
    from orchestrator.manager.bootstrap import initialize

    made = initialize(options, clock=SystemClock(), ids=id_source())
    sys.stdout.write(json.dumps(made) + "\n")


def _offline(options: OfflineOptions) -> None:
    from orchestrator.manager import offline, rejoining

    if options.command == "recover":
        found = offline.recover(options, id_source())
    elif options.command == "restore":
        found = offline.restore(options, SystemClock(), id_source())
    elif options.command == "rejoin":
        found = rejoining.rejoin(options, SystemClock().wall())
    else:
        assert options.file is not None
        found = offline.inspect(options.file)
    sys.stdout.write(json.dumps(found) + "\n")


def _run(options: RunOptions) -> None:
    from orchestrator.manager.pidfile import locked

    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until it is unlocked; it then reads its addresses anyway
    with locked(options.paths.pid_file):
        loop.run(_manager(options))


async def _manager(options: RunOptions) -> None:
    from swarm.concurrency.supervision import Supervisor
    from swarm.host import stalls
    from swarm.v1.audit_pb2 import AuditRecord

    from orchestrator.manager.autolock import wait_until_unlocked
    from orchestrator.manager.process import Manager

    with stalls.reported(asyncio.get_running_loop()):
        unlocks: list[AuditRecord] = []
        keys, ready_fd = await wait_until_unlocked(options.paths, options.ready_fd, unlocks.append)
        supervisor = Supervisor("manager", SystemClock(), random.Random())
        await Manager(replace(options, ready_fd=ready_fd), keys, supervisor).run(unlocks)


def exit_code(error: SwarmError) -> int:
    """The exit code of the process if it fails with `error`."""
    from orchestrator.core.raft.replay import JournalDamaged
    from orchestrator.core.raft.snapshots import SnapshotDamaged
    from orchestrator.core.store.levels import NewerVersion

    if isinstance(error, NewerVersion):
        return EXIT_TOO_OLD
    return EXIT_DAMAGED if isinstance(error, JournalDamaged | SnapshotDamaged) else error.exit_code


if __name__ == "__main__":
    code = main()
    logging.shutdown()
    sys.stdout.flush()
    os._exit(code)  # the interpreter would first free each object of the store, and finish a snapshot
