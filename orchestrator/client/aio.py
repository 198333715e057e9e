"""grpc.aio calls that follow the policy in `failover`.

Its users are long-running servers, which outlive restarts of the daemons. So unlike a command, a call does not probe for a
listener first: it waits for one until the failover timeout.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Sequence
from contextvars import ContextVar
from functools import lru_cache
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.message import Message
from swarm.audit.accounts import Account, own_account
from swarm.audit.browsers import browser_options
from swarm.basics.errors import SwarmError, Unauthenticated, Unavailable, from_rpc
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.rpc.channels import open_channel, open_local
from swarm.rpc.streams import start_call

from orchestrator.client.failover import (
    FAILOVER_TIMEOUT,
    Attempt,
    Effects,
    Failover,
    Outage,
    Policy,
    Wait,
    assign_request_id,
    classify,
    is_from_server,
)
from orchestrator.client.login import renewal
from orchestrator.client.target import Endpoint

type Method = Callable[[grpc.aio.Channel], Any]  # returns a method of a stub on that channel
# The user for whom a server calls the sockets of its host, if not its own. Each gets a connection that names them.
served_account: ContextVar[Account | None] = ContextVar("served_account", default=None)


class AsyncCaller:
    """Calls the endpoints that `find` returns at the time of the call. Prefers the endpoint that responded last."""

    def __init__(
        self, find: Callable[[], Sequence[Endpoint]], policy: Policy = Policy(), effects: Effects = Effects()
    ) -> None:
        self._find, self._policy, self._effects = find, policy, effects
        self._preferred: Endpoint | None = None
        self._channels: dict[tuple[Endpoint, Account | None], grpc.aio.Channel] = {}
        self._calls = 0  # in progress
        # Returns the stub of a class on a channel. A new one costs more than a call.
        self.stub = lru_cache(maxsize=16)(lambda make_stub, channel: make_stub(channel))

    def endpoints(self) -> list[Endpoint]:
        """The endpoints to try, the preferred one first. Raises SwarmError if there is none."""
        found = sorted(self._find(), key=lambda endpoint: endpoint != self._preferred)
        if not found:
            raise Unavailable(f"no {self._policy.server} is running here")
        return found

    def channel(self, endpoint: Endpoint) -> grpc.aio.Channel:
        account = served_account.get()
        if (endpoint, account) not in self._channels:
            self._channels[endpoint, account] = (
                open_channel(endpoint.address, tls, MANAGER_TLS_NAME)
                if (tls := endpoint.material())
                else open_local(Path(endpoint.address), account or own_account(endpoint.ssh_user))
            )
        return self._channels[endpoint, account]

    async def close(self) -> None:
        """Closes the channels, which cancels their calls. A later call opens new ones."""
        channels, self._channels = self._channels, {}
        self.stub.cache_clear()
        for channel in channels.values():
            await channel.close()

    async def close_if_unused(self) -> None:
        """Closes the channels unless a call is in progress. gRPC's threads only end when a process has no channel."""
        if not self._calls:
            await self.close()

    async def call(self, method: Method, request: Any, timeout: float | None = None) -> Any:
        """Makes a call with one response. `request` is a message or a stream of messages. Raises SwarmError."""
        is_write = isinstance(request, Message) and assign_request_id(request, self._effects.new_id)
        failover = Failover(self._policy, self.endpoints, self._effects, timeout=timeout, is_write=is_write)
        while True:
            attempt = await self._next_attempt(failover)
            self._calls += 1
            try:
                response = await start_call(
                    method(self.channel(attempt.endpoint)), request, timeout=attempt.timeout, **browser_options()
                )
            except grpc.aio.AioRpcError as error:
                await self._failed(failover, attempt, error, can_repeat=isinstance(request, Message))
            else:
                self._preferred = attempt.endpoint
                return response
            finally:
                self._calls -= 1

    async def stream(self, method: Method, request: Any, timeout: float | None = None) -> AsyncGenerator[Any]:
        """Yields the responses of a stream. After the first response, a lost connection is an error; see `resumed`."""
        failover = Failover(self._policy, self.endpoints, self._effects, timeout=timeout)
        while True:
            attempt = await self._next_attempt(failover)
            call = start_call(method(self.channel(attempt.endpoint)), request, timeout=timeout, **browser_options())
            can_repeat = isinstance(request, Message)  # a stream of requests can be read only once
            self._calls += 1
            try:
                async for response in call:
                    can_repeat, self._preferred = False, attempt.endpoint
                    yield response
                return
            except grpc.aio.AioRpcError as error:
                await self._failed(failover, attempt, error, can_repeat=can_repeat)
            finally:
                self._calls -= 1
                call.cancel()

    async def _failed(
        self, failover: Failover, attempt: Attempt, error: grpc.aio.AioRpcError, *, can_repeat: bool
    ) -> None:
        raise_if_cancelled()
        failure = classify(error, attempt, self._policy)
        is_outdated = isinstance(failure, Unauthenticated) or not is_from_server(error)
        if failover.may_renew(failure):
            failure = await asyncio.to_thread(renewal.renew_after, failure, attempt.endpoint)
        if is_outdated:
            # The next call reconnects and reads the certificate again. The channel stays open for calls in progress.
            self._channels.pop((attempt.endpoint, served_account.get()), None)
        if not can_repeat:
            raise from_rpc(error, self._policy.describe(attempt.endpoint)) from error
        failover.failed(failure)

    async def _next_attempt(self, failover: Failover) -> Attempt:
        while isinstance(step := failover.next(), Wait):  # noqa: ASYNC110 – backoff, not polling
            await asyncio.sleep(step.seconds)
        if renewal.is_due(step.endpoint):
            try:
                await asyncio.to_thread(renewal.renew_if_due, step.endpoint)
            except SwarmError as error:
                failover.failed(error)
                return await self._next_attempt(failover)
            self._channels.pop((step.endpoint, served_account.get()), None)
        return step


async def resumed(
    method: Callable[[Any], AsyncIterable[Any]], request: Any, timeout: float = FAILOVER_TIMEOUT
) -> AsyncIterator[Any]:
    """Yields the responses of a stream. If it breaks, sends `request` again; the caller keeps its position up to date there.
    Gives up if no response arrives for `timeout` seconds after a failure."""
    outage = Outage(timeout)
    while True:
        try:
            async for response in method(request):
                outage.recovered()
                yield response
            return
        except SwarmError as error:
            await asyncio.sleep(outage.retry_delay(error))
