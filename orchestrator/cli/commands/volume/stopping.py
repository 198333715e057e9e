"""Stops the services of a volume during a restore, with a lease: if this process dies, the managers start them again."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument, NotFound, SwarmError
from swarm.v1.control_pb2 import SetServiceStoppedRequest
from swarm.v1.types_pb2 import Service

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
from orchestrator.cli.progress import wait
from orchestrator.client.objects import get_service

LEASE = 15  # seconds
RENEWAL_PERIOD = 4.0
STOP_TIMEOUT = 1800.0


def to_restart(managers: Managers, services: Sequence[str], volume: str) -> list[str]:
    """The services that are not stopped, or only by an interrupted restore of this volume."""
    found = (get_service(managers, name) for name in services)
    return [each.spec.name for each in found if not each.stopped or each.restore_stop.volume == volume]


@dataclass
class VolumeUsers:
    """The services that one restore stops."""

    managers: Managers
    volume: str
    names: Sequence[str]
    _has_contents: bool = False  # the restore is complete, or it has left the volume as it was

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Waits until their tasks have stopped, and starts them at the end of the context."""
        done = threading.Event()
        renewing = threading.Thread(target=self._renew, args=(done,), daemon=True)
        with ExitStack() as cleanup:
            stopping = []
            for name in self.names:
                output.note(f"Stopping service {name}")
                cleanup.callback(self._start, name)
                stopping.append(self._stop(name, LEASE))
            renewing.start()
            cleanup.callback(renewing.join)
            cleanup.callback(done.set)
            for service in stopping:
                wait.wait(self.managers, service, quiet=True, timeout=STOP_TIMEOUT)
            yield
            self._has_contents = True

    @contextmanager
    def during_promotion(self) -> Iterator[None]:
        """Stops the services for the promotion in the block.

        Afterwards only a complete restore starts them, because they would find an empty or outdated volume."""
        was_promoted = any(_awaits_contents(get_service(self.managers, name)) for name in self.names)
        for name in self.names:
            self._stop(name, 0)
        try:
            yield
        except FailedPrecondition, InUse, InvalidArgument, NotFound:  # the managers refused it
            self._has_contents = not was_promoted
            raise

    def _renew(self, done: threading.Event) -> None:
        while not done.wait(RENEWAL_PERIOD):
            for name in self.names:
                with suppress(SwarmError):  # if the lease expires, the node refuses to replace a volume in use
                    self._stop(name, LEASE)

    def _stop(self, name: str, lease: int) -> Service:
        request = SetServiceStoppedRequest(
            reference=name, stopped=True, restored_volume=self.volume, lease_seconds=lease
        )
        return self.managers.call(lambda stub: stub.SetServiceStopped, request).service

    def _start(self, name: str) -> None:
        if not self._has_contents and _awaits_contents(get_service(self.managers, name)):
            output.note(f"Service {name} stays stopped; repeat the restore, or: swarmctl service start {name}")
            return
        output.note(f"Starting service {name}")
        self.managers.call(lambda stub: stub.SetServiceStopped, SetServiceStoppedRequest(reference=name))


def _awaits_contents(service: Service) -> bool:
    return bool(service.restore_stop.volume) and not service.restore_stop.HasField("until")
