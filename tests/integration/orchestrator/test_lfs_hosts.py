"""A Git server names other hosts for its LFS files, as GitHub and GitLab do. All servers are on loopback."""

import hashlib
import json
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.teams_pb2 import Team, TeamSpec
from swarm.v1.types_pb2 import Cluster

from orchestrator.core.store import Create, Store
from orchestrator.features.delivery.sources import repository
from orchestrator.features.delivery.sources.workspace import SourceWorkspace
from tests.support.stacks.checkouts import within

pytestmark = [pytest.mark.root, pytest.mark.slow]

GIT, STORAGE, CDN = "127.0.0.1", "127.0.0.2", "127.0.0.3"
LOGO = b"logo"
OID = hashlib.sha256(LOGO).hexdigest()
LOGIN = "Basic YW5uOmh1c2g="  # ann:hush


class Host(ThreadingHTTPServer):
    directory: Path  # with the repository
    href = ""  # of the download, in the answer of the batch API
    location = ""  # where a GET is redirected
    logins: list[str | None]  # the header Authorization of each GET for the file

    @property
    def url(self) -> str:
        return "https://{}:{}".format(*self.server_address)


class Handler(BaseHTTPRequestHandler):
    server: Host

    def answer(self, body: bytes, status: int = 200, **headers: str) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def upload_pack(self, *flags: str, request: bytes = b"") -> bytes:
        command = ["git", "upload-pack", "--stateless-rpc", *flags, str(self.server.directory)]
        return subprocess.run(command, input=request, capture_output=True, timeout=60, check=False).stdout

    def do_GET(self) -> None:
        if "/info/refs" in self.path:
            refs = b"001e# service=git-upload-pack\n0000" + self.upload_pack("--advertise-refs")
            return self.answer(refs, Content_Type="application/x-git-upload-pack-advertisement")
        self.server.logins.append(self.headers["Authorization"])
        return self.answer(b"", 302, Location=self.server.location) if self.server.location else self.answer(LOGO)

    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.endswith("/git-upload-pack"):
            return self.answer(self.upload_pack(request=request))
        download = {"href": self.server.href} | (
            {"header": {"authorization": "Token"}} if "token" in self.server.href else {}
        )
        return self.answer(json.dumps({"objects": [{"oid": OID, "actions": {"download": download}}]}).encode())


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with one LFS file, and a certificate for the three hosts."""
    made = tmp_path_factory.mktemp("repository")
    (made / "logo.png").write_text(f"version https://git-lfs.github.com/spec/v1\noid sha256:{OID}\nsize {len(LOGO)}\n")
    for command in (
        "git init",
        "git add logo.png",
        "git -c user.name=Ann -c user.email=ann@example.test commit -m Logo",
        "openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=git "
        f"-addext subjectAltName=IP:{GIT},IP:{STORAGE},IP:{CDN}",
    ):
        subprocess.run(command.split(), cwd=made, capture_output=True, timeout=60, check=True)
    return made


@contextmanager
def serving(address: str, directory: Path) -> Iterator[Host]:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "cert.pem", directory / "key.pem")
    with Host((address, 0), Handler) as host:
        host.socket, host.directory, host.logins = tls.wrap_socket(host.socket, server_side=True), directory, []
        threading.Thread(target=host.serve_forever, args=(0.01,)).start()
        try:
            yield host
        finally:
            host.shutdown()


@pytest.fixture
def git(directory: Path) -> Iterator[Host]:
    with serving(GIT, directory) as host:
        yield host


@pytest.fixture
def storage(directory: Path) -> Iterator[Host]:
    with serving(STORAGE, directory) as host:
        yield host


async def logo(git: Host, team_id: str = "") -> bytes | str:
    """The file, or why the poll has failed."""
    ca = (git.directory / "cert.pem").read_text()
    spec = SourceSpec(name="shop", url=f"{git.url}/shop.git", username="ann", password="hush", ca_pem=ca)
    teams = [Create(Team(id=team_id, spec=TeamSpec(name="shop")))] if team_id else []
    snapshot = Store().snapshot().with_changes([Create(Cluster(id="c")), *teams])
    with closing(SourceWorkspace(Path(tempfile.gettempdir()))) as workspace:
        polled = await repository.poll(snapshot, Source(spec=spec, team_id=team_id), "", workspace)
        if polled.error or polled.refusal:
            return polled.error or f"refused: {polled.refusal}"
        return within(workspace, "cat logo.png")


async def test_another_host_gets_only_the_header_that_the_server_gave_for_it(git: Host, storage: Host) -> None:
    git.href = f"{storage.url}/logo?signed"
    assert (await logo(git), storage.logins) == (LOGO, [None])
    with serving(CDN, git.directory) as cdn:
        git.href, storage.location = f"{storage.url}/logo?token", f"{cdn.url}/logo"
        assert (await logo(git), storage.logins[1:], cdn.logins) == (LOGO, ["Token"], [None])


async def test_a_redirect_of_the_followed_server_loses_our_credentials(git: Host, storage: Host) -> None:
    git.href, git.location = f"{git.url}/logo", f"{storage.url}/logo"
    assert (await logo(git), git.logins, storage.logins) == (LOGO, [LOGIN], [None])


async def test_a_host_needs_https_and_a_certificate_for_its_name(git: Host, storage: Host) -> None:
    git.href = f"{storage.url.replace('https', 'http')}/logo?signed"
    assert str(await logo(git)).startswith(f'refused: the Git LFS file "logo.png" is at {STORAGE}:')
    with serving("127.0.0.4", git.directory) as other:
        git.href = f"{other.url}/logo?signed"
        error = str(await logo(git))
    assert "cannot connect to 127.0.0.4: " in error and "certificate verify failed" in error and "signed" not in error
    assert storage.logins == other.logins == []


async def test_the_rules_of_the_team_decide(git: Host, storage: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    """No team may reach loopback, so the addresses stand for others."""
    allowed = {GIT}
    monkeypatch.setattr(repository, "_address_scope", lambda _: repository._AddressScope.PUBLIC)
    monkeypatch.setattr(repository, "may_connect", lambda _snapshot, _team, address, *_, **__: address in allowed)
    git.href, place = f"{storage.url}/logo", storage.url.removeprefix("https://")
    error = str(await logo(git, "t"))
    assert error.startswith(f'the Git LFS file "logo.png": cannot connect to {STORAGE}: team shop may not connect')
    assert f"--allow-add egress={place}" in error and not storage.logins
    allowed.add(STORAGE)
    assert await logo(git, "t") == LOGO
