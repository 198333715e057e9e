"""A client of the Engine API that records each response, without the values that differ between any two engines."""

import contextlib
import http.client
import json
import re
import socket
import struct
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode

from tests.support.waiting import eventually

IMAGE = "box"
IDLE = ["sleep", "1000"]
JSON, TAR = "application/json", "application/x-tar"
WEBSOCKET = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Key": "A" * 22 + "==",
    "Sec-WebSocket-Version": "13",
}
CLOSE_FRAME = 0x88  # its first byte
# Programs look for these words in errors. If Docker's message has them, ours must have them too.
PHRASES = (
    *("No such container", "No such image", "No such exec instance", "no such volume", r"network \S+ not found"),
    *("Could not find the file", "is already in use", "is not running", "is already paused", "is not paused"),
    *("already exists", "has active endpoints", "volume is in use", "is not connected to"),
    *("does not match the specified platform", "executable file not found", "no such file or directory"),
    *("permission denied", "port is already allocated", "cannot overwrite non-directory"),
)
_VARYING = {
    "ID": r"\b(sha256:)?([0-9a-f]{64}|[0-9a-f]{12})\b",
    "TIME": r"\b2\d{3}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)",
    "MAC": r"\b(?!02:00:)[0-9a-f]{2}(:[0-9a-f]{2}){5}\b",
    "ADDRESS": r"\b(172|10)\.(?!99\.)\d+\.\d+\.\d+(/\d+)?",  # the scenes choose their own in 10.99.0.0/16
}
_VARYING_FIELDS = {
    *("Pid", "Created", "time", "timeNano", "Size", "SizeRw", "SizeRootFs", "SpaceReclaimed", "IPPrefixLen", "mtime"),
    *("Mountpoint", "Source", "HostnamePath", "HostsPath", "ResolvConfPath", "LogPath", "SandboxKey", "execDuration"),
}


class _Connection(http.client.HTTPConnection):
    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(120)
        self.sock.connect(self.path)


class Engine:
    """`seen` has each response or event by a title, as the values of its fields by their paths."""

    def __init__(self, socket_path: str) -> None:
        self._socket_path = socket_path
        self._asked: Counter[str] = Counter()
        self.seen: dict[str, dict[str, Any]] = {}

    def send(self, request: str, body: Any = None, *, kind: str = "", **query: Any) -> tuple[int, Any]:
        """Records nothing. Returns the status, and the body: parsed if it is JSON, and without the frames of a stream."""
        method, path = request.split()
        query = {key: json.dumps(value) if isinstance(value, dict) else value for key, value in query.items()}
        kind = kind or (TAR if isinstance(body, bytes) else JSON)
        headers = {} if body is None else {"Content-Type": kind}
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with contextlib.closing(_Connection("docker")) as connection:
            connection.path = self._socket_path
            connection.request(method, f"/v1.45{path}?{urlencode(query, doseq=True)}", content, headers)
            response = connection.getresponse()
            self.headers = response.headers
            return response.status, _decoded(response.read(), response.headers.get("Content-Type", ""))

    def ask(self, request: str, body: Any = None, *, about: str = "", pick=None, kind: str = "", **query: Any) -> Any:
        """Records the status and the body, or the part of it that `pick` returns. Returns the body."""
        status, answer = self.send(request, body, kind=kind, **query)
        title = " ".join(filter(None, (request, about or " ".join(f"{key}={value}" for key, value in query.items()))))
        if status >= 400:
            message = answer.get("message", "") if isinstance(answer, dict) else ""
            self.note(
                title, {"status": status, "says": {words: True for words in PHRASES if re.search(words, message)}}
            )
        else:
            self.note(title, {"status": status, "body": pick(answer) if pick else answer})
        return answer

    def note(self, title: str, value: Any) -> None:
        title = _steady("", title)
        self._asked[title] += 1
        number = f" ({self._asked[title]})" if self._asked[title] > 1 else ""
        self.seen[title + number] = dict(_leaves(value))

    # Steps that prepare a scene. They must succeed, and record nothing.

    def must(self, request: str, body: Any = None, **query: Any) -> Any:
        status, answer = self.send(request, body, **query)
        assert status < 400, (request, answer)
        return answer

    def create(self, name: str, command: list[str] = IDLE, host: dict | None = None, **config: Any) -> str:
        body = {"Image": IMAGE, "Cmd": command, "StopSignal": "KILL", **config, "HostConfig": host or {}}
        return self.must("POST /containers/create", body, name=name)["Id"]

    def start(self, name: str, command: list[str] = IDLE, host: dict | None = None, **config: Any) -> str:
        id_ = self.create(name, command, host, **config)
        self.must(f"POST /containers/{name}/start")
        return id_

    def run(self, name: str, script: str, host: dict | None = None, **config: Any) -> str:
        """Returns the output."""
        self.start(name, ["sh", "-c", script], host, **config)
        self.must(f"POST /containers/{name}/wait")
        return self.must(f"GET /containers/{name}/logs", stdout=1, stderr=1)

    def inside(self, name: str, script: str) -> str:
        """Returns the output of a command in a running container."""
        body = {"Cmd": ["sh", "-c", script], "AttachStdout": True, "AttachStderr": True}
        return self.must(f"POST /exec/{self.must(f'POST /containers/{name}/exec', body)['Id']}/start", {})

    def abandon(self, request: str, body: Any) -> None:
        """Closes the connection after the first output."""
        method, path = request.split()
        with contextlib.closing(_Connection("docker")) as connection:
            connection.path = self._socket_path
            connection.request(method, path, json.dumps(body), {"Content-Type": JSON})
            with connection.getresponse() as response:
                assert response.read(1)

    @contextlib.contextmanager
    def following(self, request: str, **query: Any) -> Iterator[None]:
        """Opens a stream for the block, which must make it end. Returns as soon as it has ended."""
        method, path = request.split()
        with contextlib.closing(_Connection("docker")) as connection:
            connection.path = self._socket_path
            connection.request(method, f"/v1.45{path}?{urlencode(query)}", headers=WEBSOCKET if "/ws" in path else {})
            with connection.getresponse() as response:
                assert response.status in (101, 200), response.read()
                yield
                if response.status == 200:
                    response.read()
                    return
                while (head := response.fp.read(2)) and head[0] != CLOSE_FRAME:
                    response.fp.read(head[1])  # the scenes' frames are short

    def wait_for(self, request: str, condition) -> None:
        eventually(lambda: condition(self.must(request)), timeout=60, period=0.1)

    @contextlib.contextmanager
    def events(self, title: str, **filters: list[str]) -> Iterator[None]:
        """Records the events of the block, by their actions."""
        since = f"{time.time():.9f}"
        yield
        found = self.must("GET /events", since=since, until=f"{time.time():.9f}", filters=filters)
        for event in found if isinstance(found, list) else filter(None, [found]):
            self.note(f"events of {title}: {event['Type']} {event['Action']}", event)

    def clear(self) -> None:
        """Removes everything but IMAGE."""
        for each in self.must("GET /containers/json", all=1):
            self.must(f"DELETE /containers/{each['Id']}", force=1, v=1)
        self.must("POST /networks/prune")
        self.must("POST /volumes/prune", filters={"all": ["true"]})
        for each in self.must("GET /images/json"):
            for name in set(each["RepoTags"] or [each["Id"]]) - {f"{IMAGE}:latest"}:
                self.must(f"DELETE /images/{name}", force=1)
        self.seen, self._asked = {}, Counter()


def differences(dockers: Engine, ours: Engine) -> Iterator[str]:
    """A line for each, such as `GET /info → body.Driver: Docker 'overlay2', ours 'overlay'`."""
    for title in dockers.seen | ours.seen:
        theirs, own = dockers.seen.get(title), ours.seen.get(title)
        if theirs is None or own is None:
            yield f"{title} → only {'ours' if theirs is None else 'Docker'}"
            continue
        refusals = [each.get("status") in range(400, 600) for each in (theirs, own)]
        for path in theirs | own if all(refusals) or not any(refusals) else ["status"]:
            if theirs.get(path) != own.get(path) and (path in theirs or not path.startswith("says.")):
                yield f"{title} → {path}: Docker {theirs.get(path)!r}, ours {own.get(path)!r}"


def _decoded(content: bytes, kind: str) -> Any:
    if kind.startswith(JSON) and content:
        documents = [json.loads(line) for line in content.splitlines() if line.strip()]
        return documents[0] if len(documents) == 1 else documents
    if kind == TAR:
        return content
    text = ""
    while content[:4] in (b"\1\0\0\0", b"\2\0\0\0"):
        (size,) = struct.unpack("!4xI", content[:8])
        text, content = text + content[8 : 8 + size].decode(), content[8 + size :]
    return text + content.decode(errors="replace")


def _leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Go reads a missing field, null and an empty value alike, so all of them have no leaf."""
    if isinstance(value, dict):
        for key, inner in value.items():
            name = f"{path}.{_steady('', key)}".lstrip(".")
            yield from _leaves(True if inner == {} and "/" in key else inner, name)  # a member of a set
    elif isinstance(value, list | tuple) and any(isinstance(inner, dict) for inner in value):
        for index, inner in enumerate(value):
            yield from _leaves(inner, f"{path}.{index}")
    elif isinstance(value, list | tuple) and value:
        yield path, [_steady(path, inner) for inner in value]
    elif value:
        yield path, _steady(path, value)


def _steady(path: str, value: Any) -> Any:
    if path.rpartition(".")[2] in _VARYING_FIELDS:
        return "SET"
    for name, pattern in _VARYING.items() if isinstance(value, str) else ():
        value = re.sub(pattern, name, value)
    return value
