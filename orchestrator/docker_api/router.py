"""Finds the handler of a request, and turns what it returns or raises into Docker's response."""

import json
import logging
import re
import struct
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing
from dataclasses import replace
from http import HTTPStatus
from typing import Any, NamedTuple

from swarm.basics.errors import (
    AlreadyExists,
    CommandNotExecutable,
    Conflict,
    DeadlineExceeded,
    FailedPrecondition,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    SwarmError,
    Unauthenticated,
    Unavailable,
)
from swarm.http.messages import Document, HttpError, RawStream, Request
from swarm.identity.authorization import Action, authorize

from orchestrator.client.aio import served_account
from orchestrator.docker.info import ENGINE_VERSION, NEWEST, OLDEST, version_text
from orchestrator.docker_api.audit import account_of, report_refusal
from orchestrator.docker_api.call import JSON, Call
from orchestrator.docker_api.remote import LocalDaemon, RemoteManagers, acting

log = logging.getLogger(__name__)

HEADERS = {
    "Api-Version": version_text(NEWEST),
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Server": f"Docker/{ENGINE_VERSION} (linux)",
}
_STATUS: dict[type[SwarmError], int] = {
    InvalidArgument: 400,
    CommandNotExecutable: 400,
    Unauthenticated: 401,
    PermissionDenied: 403,
    NotFound: 404,
    AlreadyExists: 409,
    Conflict: 409,
    InUse: 409,
    FailedPrecondition: 409,
    Unavailable: 503,
    DeadlineExceeded: 504,
}

type Handler = Callable[[Call], Awaitable[Any]]


class HttpRoute(NamedTuple):
    method: str
    path: str
    pattern: re.Pattern[str]
    status: int
    handler: Handler


class HttpRoutes:
    """The endpoints of one module."""

    def __init__(self) -> None:
        self.all: list[HttpRoute] = []

    def add(self, method: str, path: str, status: int = 200) -> Callable[[Handler], Handler]:
        """Returns a decorator that makes a function the handler of an endpoint.

        `{name}` in the path is the name of an object. Names of images may have slashes: `{image}`. Both are `call.name`.
        The response has this status."""
        pattern = re.compile(path.replace("{name}", "(?P<name>[^/]+)").replace("{image}", "(?P<name>.+)"))

        def added(handler: Handler) -> Handler:
            self.all.append(HttpRoute(method, path, pattern, status, handler))
            return handler

        return added


class DockerApi:
    """Handles requests. If two routes match a path, the first wins."""

    def __init__(self, routes: Iterable[HttpRoutes], managers: RemoteManagers, node: LocalDaemon | None = None) -> None:
        self.routes = [route for each in routes for route in each.all]
        self._managers, self._node = managers, node

    async def answer(self, request: Request) -> Document:
        if self._node is not None:  # `swarmctl docker-api` serves only its own user
            served_account.set(account_of(request, acting.get()))
        try:
            document = await self._dispatch(request)
        except HttpError as error:
            document = error_response(int(error.status[:3]), str(error))
        except SwarmError as error:
            await report_refusal(self._managers, acting.get(), request, error)
            document = error_response_for(error)
        except OSError, TimeoutError:
            raise  # the client is gone, or too slow
        except Exception as error:
            log.exception("%s %s failed", request.method, request.path)
            document = error_response(
                500, f"{request.method} {request.path} failed unexpectedly ({type(error).__name__})"
            )
        return replace(document, headers={**HEADERS, **document.headers})

    async def _dispatch(self, request: Request) -> Document:
        if request.method not in ("GET", "HEAD"):  # some of these routes make no call that would refuse them
            authorize(acting.get(), Action.CHANGE)
        if any("\0" in text for text in (request.path, *request.query.values())):
            raise InvalidArgument("the URL contains a NUL character; leave it out")
        api, path = _split(request.path)
        for route in self.routes:
            if route.method == request.method and (found := route.pattern.fullmatch(path)):
                name = found.groupdict().get("name") or ""
                result = await route.handler(Call(request, self._managers, self._node, name, api))
                return result if isinstance(result, Document) else document_of(result, route.status)
        raise HttpError("404 Not Found", "page not found")


def _split(path: str) -> tuple[tuple[int, int], str]:
    """`/v1.41/services` → (1, 41), `/services`. Clients that are newer than this API get its newest version. Raises
    InvalidArgument for older ones."""
    found = re.fullmatch(r"/v([0-9]{1,3})\.([0-9]{1,3})(/.*)", path)
    if found is None:
        return NEWEST, path
    asked = int(found[1]), int(found[2])
    if asked < OLDEST:
        raise InvalidArgument(
            f"client version {version_text(asked)} is too old. Minimum supported API version is {version_text(OLDEST)}, please "
            "upgrade your client to a newer version"
        )
    return min(asked, NEWEST), found[3]


# ------------------------------------------------------------------------------------------------------------- responses


def document_of(value: Any, status: int = 200) -> Document:
    """A response with the value as JSON, or without a body for None."""
    content = b"" if value is None else json.dumps(value).encode() + b"\n"
    return Document(content, JSON if content else "", f"{status} {HTTPStatus(status).phrase}")


def error_response_for(error: SwarmError) -> Document:
    return error_response(next((code for kind, code in _STATUS.items() if isinstance(error, kind)), 500), str(error))


def error_response(status: int, message: str) -> Document:
    return document_of({"message": message} if message else None, status)


async def streamed(parts: AsyncGenerator[bytes], content_type: str = JSON) -> Document:
    """A streamed response. The header is sent with the first part, which may be empty. Errors before it get their status;
    later ones cut the response off."""
    first = await anext(parts, b"")

    async def begun() -> AsyncGenerator[bytes]:
        async with aclosing(parts):
            yield first
            async for part in parts:
                yield part

    return Document(begun(), content_type)


def raw_stream(call: Call, carry: Callable[[RawStream], Awaitable[None]], *, terminal: bool) -> Document:
    """Hands the connection over to `carry`, as attach and exec do."""
    headers = {"Connection": "Upgrade", "Upgrade": "tcp"} if "upgrade" in call.request.headers else {}
    status = "101 UPGRADED" if headers else "200 OK"
    return Document(b"", stream_type(call, terminal=terminal), status, headers, takeover=carry)


def stream_type(call: Call, *, terminal: bool) -> str:
    """The content type of a response with output: in frames (`frame`), or raw if there is a terminal."""
    kind = "raw" if terminal or call.api < (1, 42) else "multiplexed"
    return f"application/vnd.docker.{kind}-stream"


STDOUT, STDERR = 1, 2


def frame(stream: int, content: bytes) -> bytes:
    return struct.pack("!B3xI", stream, len(content)) + content
