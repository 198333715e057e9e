"""What a handler gets: the request, and the gRPC services behind the API."""

import asyncio
import json
import re
import time
from collections.abc import AsyncIterator, Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.http.messages import HttpError, MultiMap, Request
from swarm.rpc.channels import MAX_MESSAGE_BYTES
from swarm.rules.filters import Filters
from swarm.v1.containers_pb2 import LocalEvent

from orchestrator.docker.info import NEWEST
from orchestrator.docker.loose import Loose, read_body
from orchestrator.docker.parts import parsing
from orchestrator.docker.times import moment

if TYPE_CHECKING:
    from orchestrator.docker_api.remote import LocalDaemon, RemoteManagers

MAX_BODY_BYTES = MAX_MESSAGE_BYTES  # of a request that is not an upload; no daemon would take more
BODY_TIMEOUT = 60.0  # seconds for such a body to arrive
MAX_FILTER_VALUES = 10_000
MAX_TAIL = 10**9  # lines
JSON = "application/json"  # exactly: clients compare it
_EMPTY_ARCHIVE = bytes(1024)
_FALSE = ("", "0", "no", "false", "none")


@dataclass(frozen=True)
class Call:
    """A request, and what its handler needs."""

    request: Request
    managers: RemoteManagers
    host: LocalDaemon | None = None  # None: this API is about the whole swarm
    name: str = ""  # the variable part of the route's path
    api: tuple[int, int] = NEWEST  # the version that the client asked for

    @property
    def node(self) -> LocalDaemon:
        """The client of this host's `swarmd`."""
        assert self.host is not None, "only a node's API has this route"
        return self.host

    @property
    def query(self) -> MultiMap:
        return self.request.query

    def flag(self, key: str, default: bool = False) -> bool:
        """The value of a boolean in the query."""
        return self.query[key].lower() not in _FALSE if key in self.query else default

    def number(self, key: str) -> int:
        """The value of a number in the query; 0 if it is missing. Raises InvalidArgument."""
        text = self.query.get(key) or "0"
        if not re.fullmatch("-?[0-9]{1,18}", text):
            raise InvalidArgument(f"{key}: {text!r} is not a number")
        return int(text)

    def time(self, key: str) -> Timestamp | None:
        """A time in the query: `SECONDS.NANOSECONDS`, a date, or an age. None if it is missing or 0. Raises InvalidArgument."""
        found = moment(self.query.get(key) or "0", time.time(), key)
        return found if found.ByteSize() else None

    def tail(self) -> int:
        """How many of the last log lines the client wants; -1 for all. Raises InvalidArgument."""
        text = self.query.get("tail") or "all"
        if not re.fullmatch("all|-?[0-9]{1,18}", text):
            raise InvalidArgument(f"tail: {text[:80]!r} is not a number of lines")
        return -1 if text == "all" else max(-1, min(int(text), MAX_TAIL))

    def filters(self, known: Collection[str] | None = None) -> Filters:
        """Parses the request's filters.

        `{"label": {"a=b": true}}` and `{"label": ["a=b"]}` mean the same. Raises InvalidArgument, also for keys that are
        not in `known`."""
        with parsing("filters"):
            given = json.loads(self.query.get("filters") or "{}") or {}
            found = {key: [str(value) for value in values] for key, values in given.items()}
        if sum(map(len, found.values())) > MAX_FILTER_VALUES:
            raise InvalidArgument(f"filters: there are more than {MAX_FILTER_VALUES} values; send fewer")
        for key in found:
            if known is not None and key not in known:
                raise InvalidArgument(f"invalid filter '{key}'; there is {', '.join(known)}")
        return found

    async def content(self) -> bytes:
        """The whole body. Raises HttpError if it is too long or too slow.

        Raises InvalidArgument if a browser does not declare it as JSON. Other clients may name any type, as `curl -d` does."""
        try:
            async with asyncio.timeout(BODY_TIMEOUT):
                content = await self.request.content(MAX_BODY_BYTES)
        except TimeoutError as error:
            raise HttpError("408 Request Timeout", f"the body did not arrive within {BODY_TIMEOUT:g} s") from error
        headers = self.request.headers
        kind = headers.get("content-type", "").partition(";")[0].strip()
        is_of_browser = "origin" in headers or "sec-fetch-site" in headers
        if content and is_of_browser and kind.lower() != JSON:  # other types need no consent of the server
            raise InvalidArgument(f"unsupported Content-Type header ({kind[:80]}): must be '{JSON}'")
        return content

    async def archive(self) -> AsyncIterator[bytes]:
        """The body as it arrives. An empty one stands for a tar archive without members."""
        is_empty = True
        async for part in self.request.body:
            is_empty = is_empty and not part
            yield part
        if is_empty:
            yield _EMPTY_ARCHIVE

    async def report(self, kind: str, action: str, id_: str = "", **attributes: str) -> None:
        """Adds an event to those of this host. The request succeeds without it, as a viewer's does."""
        if self.host is not None:
            with suppress(SwarmError):
                await self.host.containers.ReportEvent(
                    LocalEvent(type=kind, action=action, id=id_, attributes=attributes)
                )

    async def json(self) -> Loose:
        """The body, whose keys match in any case. Raises InvalidArgument."""
        return read_body(await self.content())
