"""Logs in at an identity provider: with a browser on this machine, or with a code on any other device."""

import asyncio
import hmac
import os
import time
from collections.abc import Callable, Mapping

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, Unauthenticated
from swarm.concurrency.cancellation import wake_on_signals
from swarm.http.messages import Document, Request, plain
from swarm.http.server import HttpServer
from swarm.identity.provider_errors import explanation
from swarm.v1.users_pb2 import LogInRequest, LogInResponse, StartLoginRequest, StartLoginResponse

from orchestrator.client.login.connection import LoginPort

SLOW_DOWN = 5  # seconds that RFC 8628 adds to the period of polls
_TOO_LATE = "the login was not confirmed in time; run the command again"

type Show = Callable[[StartLoginResponse], None]  # sends the user to the provider


def by_device(port: LoginPort, provider: str, csr_pem: bytes, show: Show) -> LogInResponse:
    started = port.call(lambda stub: stub.StartLogin, StartLoginRequest(provider=provider))
    show(started)
    period, deadline = started.poll_seconds, time.monotonic() + started.valid_seconds
    while time.monotonic() < deadline:
        time.sleep(period)
        response = port.call(lambda stub: stub.LogIn, LogInRequest(csr_pem=csr_pem, grant=started.grant))
        if not response.pending:
            return response
        period += SLOW_DOWN * response.slow_down
    raise DeadlineExceeded(_TOO_LATE)


def by_browser(port: LoginPort, provider: str, csr_pem: bytes, show: Show, callback_port: int) -> LogInResponse:
    request = StartLoginRequest(provider=provider, redirect_uri=f"http://127.0.0.1:{callback_port}/callback")
    started = port.call(lambda stub: stub.StartLogin, request)
    query = asyncio.run(_redirected(started, show, callback_port))
    if not query.get("code"):
        said = explanation(query) or "it sent no code"
        raise Unauthenticated(f"the provider refused the login ({said}); ask an administrator")
    started.grant.code = query["code"]
    return port.call(lambda stub: stub.LogIn, LogInRequest(csr_pem=csr_pem, grant=started.grant))


async def _redirected(started: StartLoginResponse, show: Show, port: int) -> Mapping[str, str]:
    """The query with which the provider sends the browser back."""
    queries: asyncio.Queue[Mapping[str, str]] = asyncio.Queue()

    async def answer(request: Request) -> Document:
        if not hmac.compare_digest(request.query.get("state", "").encode(errors="replace"), started.state.encode()):
            return plain("400 Bad Request", "This page belongs to another login.")
        queries.put_nowait(request.query)
        return plain("200 OK", "You can close this page, and return to the terminal.")

    wake_on_signals()
    server = HttpServer(answer)
    try:
        await server.start("127.0.0.1", port)
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        raise FailedPrecondition(f"--callback-port {port}: {reason}; choose another, or use --device") from error
    try:
        show(started)
        return await asyncio.wait_for(queries.get(), started.valid_seconds)
    except TimeoutError:
        raise DeadlineExceeded(_TOO_LATE) from None
    finally:
        await server.stop()
