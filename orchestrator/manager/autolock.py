"""Autolock: a restarted manager waits for the swarm's unlock key.

`AutoLock` runs in each manager. It stores the manager's keys on disk as the replicated cluster object demands:
encrypted with the current unlock key, or in plain form. A starting manager calls `wait_until_unlocked`. If its keys are locked,
it only listens on the local socket, and refuses every call except `Unlock`.

The agent continues with a worker's certificate, so a locked manager's node keeps its tasks. That gives a thief no more than
any worker's disk.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from typing import Any

import grpc
from swarm.audit.calls import Record
from swarm.basics.clock import Clock
from swarm.basics.errors import FailedPrecondition, ManagerLocked, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.enrolment.renewal import Renewal, renew_at
from swarm.host.paths import exists
from swarm.host.readiness import announce_ready
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Peer, TlsMaterial
from swarm.rpc.servers import RpcServer
from swarm.v1 import control_pb2
from swarm.v1.control_pb2_grpc import ManagerLockServicer, add_ManagerLockServicer_to_server

from orchestrator.core.identity import unlock_key
from orchestrator.core.store import Store, kinds
from orchestrator.manager.keys import ManagerKeys
from orchestrator.manager.options import ManagerPaths

log = logging.getLogger(__name__)

LOCKED = "Swarm is encrypted and needs to be unlocked before it can be used. Please use `swarmctl swarm unlock` to unlock it."
RETRY_DELAY = 5.0  # seconds to wait after a failure
CHECK_INTERVAL = 3600.0  # seconds


class AutoLock:
    """Keeps this manager's keys in line with the swarm's autolock setting.

    `managers` returns the addresses of the managers' cluster ports, the preferred one first."""

    def __init__(
        self,
        keys: ManagerKeys,
        store: Store,
        managers: Callable[[], Sequence[str]],
        *,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._keys = keys
        self._store = store
        self._managers = managers
        self._renewal = Renewal(keys, managers, clock=clock, rng=rng, on_renewed=self._renewed)

    async def run(self) -> None:
        """Stores the keys as the setting demands, and renews a locked manager's certificate, until cancelled."""
        with self._store.changes(kinds.CLUSTER) as watch:
            while True:
                timeout = CHECK_INTERVAL
                try:
                    await self._reconcile()
                except (SwarmError, OSError) as error:
                    raise_if_cancelled()
                    log.warning(
                        "cannot store this manager's keys as the autolock setting requires; will retry: %s", error
                    )
                    timeout = RETRY_DELAY
                # The agent renews only the certificate in its own files, so a locked manager renews its certificate
                # itself.
                renewing = asyncio.create_task(self._renewal.run()) if self._keys.locked_at else None
                cluster = self._store.snapshot().cluster
                if cluster is not None and cluster.ca.certificate_pem != self._keys().ca:  # the CA was rotated
                    self._renewal.request()
                try:
                    async with asyncio.timeout(timeout):
                        await watch.next()
                except TimeoutError:
                    pass
                finally:
                    if renewing is not None:
                        await cancel_and_wait(renewing)
                if renewing is not None and not renewing.cancelled():
                    renewing.result()  # raises its error

    async def _reconcile(self) -> None:
        while True:
            cluster = self._store.snapshot().cluster
            if cluster is None:
                return
            position = cluster.epoch, cluster.meta.version
            if position < (self._keys.locked_at or position):  # the log is still being replayed
                return
            if not cluster.unlock_key:
                await asyncio.to_thread(self._keys.unlock)
                return
            agent = await self._agent_certificate() if self._keys.agent_needs_certificate else None
            if self._store.snapshot().cluster == cluster:
                await asyncio.to_thread(self._keys.lock, cluster.unlock_key, position, agent)
                return

    async def _agent_certificate(self) -> TlsMaterial:
        tls = self._keys()
        made = new_key_and_request(tls.peer.name)
        failure: SwarmError = FailedPrecondition("no manager's address is known")
        for address in self._managers():
            try:
                response = await renew_at(address, tls, made.csr_pem, for_agent=True)
            except SwarmError as error:
                raise_if_cancelled()
                failure = error
                continue
            return TlsMaterial(made.key_pem, response.certificate_pem, response.ca_pem)
        raise failure

    @staticmethod
    async def _renewed(_: Peer) -> None:
        log.info("the certificate of this locked manager was renewed")


# ------------------------------------------------------------------------------------------------------------- a locked start


async def wait_until_unlocked(
    paths: ManagerPaths, ready_fd: int | None, audit: Record
) -> tuple[ManagerKeys, int | None]:
    """Waits until the keys of a starting manager are unlocked. Returns the keys and the remaining `ready_fd`.

    A manager that waits for the unlock key already reports that it is ready. `ready_fd` is then closed, and None is
    returned for it.
    """
    if not exists(paths.certificates.locked_manager):
        return ManagerKeys(paths), ready_fd
    server, lock = RpcServer(audit=audit), _Lock(paths)
    add_ManagerLockServicer_to_server(lock, server.server)
    server.server.add_generic_rpc_handlers((_RefuseAll(),))
    server.listen_unix(paths.control_socket)
    await server.start()
    log.warning("this manager is locked: `swarmctl swarm unlock` on this host unlocks it")
    if ready_fd is not None:
        announce_ready(ready_fd)
    try:
        return await lock.keys, None
    finally:
        await server.stop()


class _Lock(ManagerLockServicer):
    def __init__(self, paths: ManagerPaths) -> None:
        self._paths = paths
        self.keys: asyncio.Future[ManagerKeys] = asyncio.get_running_loop().create_future()

    async def Unlock(self, request: control_pb2.UnlockRequest, context: Any) -> control_pb2.UnlockResponse:
        keys = ManagerKeys(self._paths, unlock_key.parse(request.unlock_key))
        if not self.keys.done():
            self.keys.set_result(keys)
        return control_pb2.UnlockResponse()


class NotLocked(ManagerLockServicer):
    """Handles `Unlock` on a manager that is not locked."""

    async def Unlock(self, request: control_pb2.UnlockRequest, context: Any) -> control_pb2.UnlockResponse:
        raise FailedPrecondition("this manager is not locked")


class _RefuseAll(grpc.GenericRpcHandler):
    def service(self, handler_call_details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        return grpc.unary_unary_rpc_method_handler(_refuse)


async def _refuse(request: bytes, context: Any) -> bytes:
    raise ManagerLocked(LOCKED)
