"""A real registry on loopback for image tests, either with mutual TLS and its own CA, or without TLS."""

import datetime
import http.client
import ipaddress
import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from swarm.host.tls import client_context
from swarm.identity.peers import TlsFiles

from tests.support.ports import free_port
from tests.support.waiting import eventually

_INDEX = "application/vnd.oci.image.index.v1+json"
_IMAGES = (
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)


class Authority:
    """A CA for nodes and the registry."""

    def __init__(self, name: str = "test authority") -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.certificate = self._build(self.name, self.key.public_key(), authority=True)

    def _build(self, subject: x509.Name, key: ec.EllipticCurvePublicKey, *, authority: bool) -> x509.Certificate:
        now = datetime.datetime.now(datetime.UTC)
        builder = x509.CertificateBuilder().subject_name(subject).issuer_name(self.name).public_key(key)
        builder = builder.serial_number(x509.random_serial_number())
        builder = builder.not_valid_before(now - datetime.timedelta(hours=1)).not_valid_after(
            now + datetime.timedelta(days=1)
        )
        builder = builder.add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
        if not authority:
            names = [x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
            usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        return builder.sign(self.key, hashes.SHA256())

    def issue(self, directory: Path) -> TlsFiles:
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, directory.name)])
        encoding = serialization.Encoding.PEM
        files = TlsFiles(directory)
        files.write(
            key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
            self._build(subject, key.public_key(), authority=False).public_bytes(encoding),
            self.certificate.public_bytes(encoding),
        )
        return files


@dataclass
class Registry:
    address: str
    process: subprocess.Popen[bytes]
    requests: Path  # its access log

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(timeout=20)

    def count(self, text: str) -> int:
        """The number of requests that contain a text."""
        return self.requests.read_text().count(text)


def start(directory: Path, tls: TlsFiles | None, *, password_file: Path | None = None, settings: str = "") -> Registry:
    """Starts a docker-registry with its data in `directory`, and waits until it answers. `settings` are further YAML."""
    program = shutil.which("docker-registry")
    assert program is not None
    address = f"127.0.0.1:{free_port()}"
    lines = [
        "version: 0.1",
        "log: {accesslog: {disabled: false}, level: error}",
        f"storage: {{filesystem: {{rootdirectory: {directory / 'data'}}}, delete: {{enabled: true}}}}",
        "http:",
        f"  addr: {address}",
    ]
    if tls is not None:
        lines.append(f"  tls: {{certificate: {tls.certificate}, key: {tls.key}, clientcas: [{tls.ca}]}}")
    if password_file is not None:
        lines.append(f"auth: {{htpasswd: {{realm: test, path: {password_file}}}}}")
    directory.mkdir(parents=True, exist_ok=True)
    configuration = directory / "registry.yml"
    configuration.write_text("\n".join([*lines, settings, ""]))
    requests = directory / "registry.log"
    with requests.open("wb") as output:
        process = subprocess.Popen(
            [program, "serve", str(configuration)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            env={**os.environ, "OTEL_TRACES_EXPORTER": "none"},
        )
    eventually(lambda: process.poll() is not None or _answers(address, tls))
    assert process.poll() is None, requests.read_text()
    return Registry(address, process, requests)


def put_index(address: str, tls: TlsFiles, repository: str, tag: str, architectures: Sequence[str]) -> None:
    """Adds a tag for the image `latest` of a repository. The registry then says that it is for these architectures."""
    host, port = address.split(":")
    context = client_context(str(tls.ca))
    context.load_cert_chain(tls.certificate, tls.key)

    def ask(method: str, name: str, body: str | None, headers: dict[str, str]) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(host, int(port), timeout=30, context=context)
        connection.request(method, f"/v2/{repository}/manifests/{name}", body, headers)
        return connection.getresponse()

    with ask("GET", "latest", None, {"Accept": ", ".join(_IMAGES)}) as found:
        content = found.read()
        assert found.status == 200, content
        image = {
            "mediaType": found.headers["Content-Type"],
            "digest": found.headers["Docker-Content-Digest"],
            "size": len(content),
        }
    entries = [{**image, "platform": {"os": "linux", "architecture": each}} for each in architectures]
    index = {"schemaVersion": 2, "mediaType": _INDEX, "manifests": entries}
    with ask("PUT", tag, json.dumps(index), {"Content-Type": _INDEX}) as answer:
        assert answer.status == 201, answer.read()


def _answers(address: str, tls: TlsFiles | None) -> bool:
    host, port = address.split(":")
    connection: http.client.HTTPConnection
    if tls is not None:
        context = client_context(str(tls.ca))
        context.load_cert_chain(tls.certificate, tls.key)
        connection = http.client.HTTPSConnection(host, int(port), timeout=5, context=context)
    else:
        connection = http.client.HTTPConnection(host, int(port), timeout=5)
    try:
        connection.request("GET", "/v2/")
        return connection.getresponse().status in (200, 401)
    except OSError:
        return False
    finally:
        connection.close()
