"""An HTTP server on loopback, with files and Git repositories, and a client that has only secrets and an SSH agent."""

import os
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from agent.images.build.client import OnTransfer
from tests.support.trees import write_tree

Page = tuple[int, dict[str, str], bytes]


@dataclass
class Client:
    secrets: dict[str, bytes] = field(default_factory=dict)
    agent: Path | None = None

    def context(
        self, name: str, patterns: Sequence[str], on_transfer: OnTransfer | None = None
    ) -> AbstractAsyncContextManager[Path]:
        raise AssertionError("remote sources need no context")

    async def secret(self, secret_id: str) -> bytes | None:
        return self.secrets.get(secret_id)

    async def login(self, registry: str) -> None:
        return None

    def ssh_agent(self, agent_id: str) -> AbstractAsyncContextManager[Path | None]:
        return nullcontext(self.agent)


@dataclass
class Site:
    repositories: Path
    url: str = ""
    pages: dict[str, Page] = field(default_factory=dict)
    required: str = ""  # the Authorization header without which it responds with 401
    authorizations: list[str] = field(default_factory=list)

    def respond(self, request: BaseHTTPRequestHandler) -> Page:
        self.authorizations.append(request.headers.get("Authorization", ""))
        body = request.rfile.read(int(request.headers.get("Content-Length", 0)))
        if self.required and self.authorizations[-1] != self.required:
            return 401, {"WWW-Authenticate": "Basic"}, b""
        if ".git/" not in request.path:
            return self.pages.get(request.path, (404, {}, b""))
        path, _, query = request.path.partition("?")
        variables = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": str(self.repositories),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": request.headers.get("Git-Protocol", ""),
            "REQUEST_METHOD": request.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": request.headers.get("Content-Type", ""),
        }
        output = subprocess.run(["git", "http-backend"], input=body, env=variables, capture_output=True, check=False)
        head, _, content = output.stdout.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        return int(headers.pop("Status", "200")[:3]), headers, content


@contextmanager
def serving(repositories: Path) -> Iterator[Site]:
    site = Site(repositories)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, headers, body = site.respond(self)
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_GET

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        site.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield site
        finally:
            server.shutdown()


def git(directory: Path, *arguments: str) -> str:
    command = ["git", "-C", str(directory), "-c", "user.name=T", "-c", "user.email=t@example.com", *arguments]
    variables = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    return subprocess.run(command, env=variables, check=True, capture_output=True, text=True).stdout.strip()


def commit(repository: Path, files: dict[str, str]) -> str:
    git(write_tree(repository, files), "init", "--initial-branch=main")
    git(repository, "add", "--", *files)
    git(repository, "commit", "--message=change")
    return git(repository, "rev-parse", "HEAD")
