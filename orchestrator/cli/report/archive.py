"""Gathers a bug report with the caller's own rights, and writes it. `missing.log` says what could not be read, and why."""

import asyncio
import io
import itertools
import json
import os
import platform
import re
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import IO, Any

from google.protobuf.message import Message
from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument, NotFound, SwarmError
from swarm.basics.names import STATE_DIRECTORY
from swarm.host import report
from swarm.v1 import overview_pb2 as overview
from swarm.v1 import system_pb2 as system
from swarm.v1.system_pb2_grpc import NodeSystemStub
from swarm.version import VERSION

from orchestrator.cli.report.fields import Censor
from orchestrator.client.calls import listed, task_pages
from orchestrator.client.session import Session

type Checks = Callable[[system.DiagnoseResponse], Any]  # runs those of `--full`, and returns a JSON document

MAX_NODES = 50  # whose logs a report has
MAX_PAGES = 10  # of each list
EVENTS_AGE = 24 * 3600.0  # seconds
TIMEOUT = 90.0  # seconds for a call that reaches nodes
PARALLEL = 8


def write_report(
    client: Session, request: system.DiagnoseRequest, path: Path, checks: Checks | None = None
) -> list[str]:
    """Writes the archive, which only its owner can read. Returns what it lacks. Raises InvalidArgument and NotFound."""
    try:
        if path.exists() and not path.is_file():
            raise InvalidArgument(f"--report {path} is not a regular file; name one, as in report.tar.gz")
        with tempfile.TemporaryDirectory(dir=path.parent, prefix=".report-") as scratch:
            unfinished = Path(scratch, "archive")
            with open(unfinished, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as stream:
                gathering = _Gathering(client)
                _pack(gathering.files(request, checks), stream)
            unfinished.replace(path)
    except OSError as error:
        raise InvalidArgument(f"--report {path} cannot be written: {error.strerror}; choose another file") from error
    return gathering.missing


def _pack(files: dict[str, Any], stream: IO[bytes]) -> None:
    with tarfile.open(fileobj=stream, mode="w:gz") as archive:
        for name, content in sorted(files.items()):
            data = (content if isinstance(content, str) else json.dumps(content, indent=2) + "\n").encode()
            entry = tarfile.TarInfo(f"swarm-report/{name}")
            entry.size, entry.mode, entry.mtime = len(data), 0o600, int(time.time())
            archive.addfile(entry, io.BytesIO(data))


class _Gathering:
    def __init__(self, client: Session) -> None:
        self._client = client
        self._censor = Censor()
        self._files: dict[str, Any] = {"client.txt": f"swarmctl {VERSION}\n{platform.platform()}\n"}
        self.missing: list[str] = []

    def files(self, request: system.DiagnoseRequest, checks: Checks | None) -> dict[str, Any]:
        """The content of each file: text, or a JSON document."""
        client = self._client
        nodes = self._objects("nodes", lambda: self._listed(lambda stub: stub.ListNodes, "nodes"))
        has_all_logs = False
        if nodes:  # otherwise each further call would wait for the managers too
            self._of_swarm()
            diagnosis = self._objects(
                "findings", lambda: [client.system().call(lambda stub: stub.Diagnose, request, timeout=TIMEOUT)]
            )
            if checks and diagnosis:  # before the logs are read, which then cover them
                self._files["checks.json"] = self._attempt("checks", partial(checks, diagnosis[0]))
            asked = [name for one in diagnosis for name in (*(each.name for each in one.findings), *one.nodes)]
            has_all_logs = bool(asked) and self._of_nodes(list(dict.fromkeys(asked)))
        if checks and "checks.json" not in self._files:
            self.missing.append("checks: --full needs the findings of the managers")
        if not has_all_logs and (client.has_daemon or client.is_this_host):
            self._of_this_host(request)
        self._files["missing.log"] = "".join(f"{line}\n" for line in self.missing)
        return self._censor.cleaned(self._files)

    def _of_swarm(self) -> None:
        client = self._client
        status = overview.GetStatusRequest(stale=True)
        events = overview.ListEventsRequest(since=timestamp(time.time() - EVENTS_AGE))
        self._objects("services", lambda: self._listed(lambda stub: stub.ListServices, "services"))
        self._objects("tasks", lambda: self._first(task_pages(client.control(stale=True), ()), "tasks"))
        self._objects("status", lambda: [client.overview().call(lambda stub: stub.GetStatus, status)])
        stream = partial(client.overview().stream, lambda stub: stub.ListEvents, lambda: events, timeout=TIMEOUT)
        self._objects("events", lambda: self._first(stream(), "events"))

    def _of_nodes(self, names: Sequence[str]) -> bool:
        """Adds the reports of these nodes to the archive.

        `names` begin with the nodes that have findings. Returns whether all answered."""
        if len(names) > MAX_NODES:
            self.missing.append(f"logs: a report has those of {MAX_NODES} nodes; name the nodes that you need")

        def add(name: str) -> bool:
            managers, request = self._client.system(), system.ReportRequest(node=name)
            return self._host(name, lambda: managers.call(lambda stub: stub.GetReport, request, timeout=TIMEOUT))

        with ThreadPoolExecutor(PARALLEL) as threads:
            answered = list(threads.map(add, names[:MAX_NODES]))
        return all(answered)

    def _of_this_host(self, request: system.DiagnoseRequest) -> None:
        client = self._client.without_retries()

        def ask(method: Callable[[Any], Any], message: Message) -> Any:
            return client.daemon(NodeSystemStub).call(method, message, timeout=TIMEOUT)

        try:
            self._objects("this-host/state", client.states)
            self._objects("this-host/findings", lambda: [ask(lambda stub: stub.Diagnose, request)])
            answered = self._host("this-host", lambda: ask(lambda stub: stub.GetReport, system.ReportRequest()))
        finally:
            client.close()
        if not answered and client.is_this_host:
            self._host("this-host", lambda: system.NodeReport(files=asyncio.run(report.collect(STATE_DIRECTORY))))

    def _host(self, name: str, fetch: Callable[[], system.NodeReport]) -> bool:
        found = self._attempt(f"logs of {name}", fetch)
        if found:
            for file, text in found.files.items():
                self._files[f"{_file_name(name)}/{_file_name(file)}"] = text
        return found is not None

    def _objects(self, name: str, fetch: Callable[[], Sequence[Any]]) -> Sequence[Any]:
        found = self._attempt(name, fetch)
        if found is not None:
            self._files[f"{name}.json"] = self._censor.documents(found)
        return found or ()

    def _listed(self, method: Callable[[Any], Any], field: str) -> list[Message]:
        return self._first(listed(self._client.control(stale=True), method), field)

    def _first(self, pages: Iterable[Any], field: str) -> list[Message]:
        first = list(itertools.islice(pages, MAX_PAGES + 1))
        if first[MAX_PAGES:]:
            self.missing.append(f"{field}: a report has only the first {MAX_PAGES} pages")
        return [one for page in first[:MAX_PAGES] for one in getattr(page, field)]

    def _attempt[T](self, what: str, fetch: Callable[[], T]) -> T | None:
        try:
            return fetch()
        except SwarmError as error:
            if isinstance(error, NotFound) and what == "findings":  # the user named a node that does not exist
                raise
            self.missing.append(f"{what}: {error}")
            return None


def _file_name(text: str) -> str:
    """Makes a safe file name of a text. Nodes choose these names, so none may lead out of the archive's directory."""
    return re.sub(r"^\.|[^\w.-]", "_", text)
