"""The child process for orders accepts the CAs that curl accepts, and no others. A real TLS server runs on loopback."""

import ssl
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.core.identity.authority import key_pem
from orchestrator.features.https.client import authority
from orchestrator.features.https.keeper import run_acme_client
from tests.support.https.stub_server import Handler, Stub, problem_of

pytestmark = pytest.mark.slow
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
CERTIFICATES = f"""
openssl req -x509 {NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.crt
openssl req -x509 {NEW_KEY} -subj /CN=other -keyout other.key -out other.crt
openssl req {NEW_KEY} -subj /CN=server -addext subjectAltName=IP:127.0.0.1 -keyout server.key -out server.csr
openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -copy_extensions copy -out server.crt
"""


class TlsStub(Stub):
    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.server_port}"


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, of_host: str) -> Iterator[str]:
    """The server's certificate is from `ca`. The host trusts only `of_host`."""
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / f"{of_host}.crt"))
    for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    subprocess.run(["sh", "-ec", CERTIFICATES], cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    with TlsStub(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server.url
        server.shutdown()


@pytest.mark.parametrize(
    ("given", "of_host", "is_trusted"),
    [("ca", "other", True), ("", "ca", True), ("other", "ca", False), ("", "other", False)],
)
def test_an_authority_is_verified_with_the_given_ca_or_else_with_those_of_the_host(
    url: str, tmp_path: Path, given: str, is_trusted: bool
) -> None:
    job = AcmeJob(account_key_pem=key_pem(ec.generate_private_key(ec.SECP256R1())))
    job.spec.directory, job.spec.ca_pem = f"{url}/directory", given and (tmp_path / f"{given}.crt").read_text()
    problem = problem_of(authority.order_certificate, job, "shop.example.com").problem.problem
    assert ("says: too many" if is_trusted else "certificate verify failed") in problem


@pytest.mark.parametrize(("of_host", "text"), [("ca", "401"), ("other", "certificate verify failed")])
async def test_a_dns_provider_is_verified_with_the_cas_of_the_host(url: str, text: str) -> None:
    job = AcmeJob(dns_settings=f"provider=powerdns\nauth_token=expired\npdns_server={url}".encode())
    job.records.names.append("shop.example.com")
    job.records.healthy.append("192.0.2.1")
    assert text in (await run_acme_client(job))["shop.example.com"].problem.problem
