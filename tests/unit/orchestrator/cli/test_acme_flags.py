"""`swarm update --acme-*` and `route ca`, against the managers' API."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from swarm.identity.keys import new_key_and_request
from swarm.v1.routes_pb2 import AcmeSpec

from orchestrator.cli import main
from orchestrator.cli.commands.swarm.init_flags import SwarmFlags
from tests.support.managers.api import ServedApi

Swarmctl = Callable[..., tuple[int, str]]


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as made:
        yield made


@pytest.fixture
def swarmctl(managers: ServedApi, capsys: pytest.CaptureFixture[str]) -> Swarmctl:
    return lambda *words: (main.run(["--host", managers.host, *words]), "".join(capsys.readouterr()))


def test_settings_are_stored_and_reset(managers: ServedApi, swarmctl: Swarmctl, tmp_path: Path) -> None:
    ca, file = swarmctl("route", "ca")[1], tmp_path / "bundle.pem"
    file.write_text(f"\ufeff{new_key_and_request('ca').key_pem.decode()}{ca}", encoding="utf-8", newline="\r\n")
    swarmctl("secret", "create", "dns", str(file))
    given = {"directory": "https://ca.test/dir", "email": "a@example.com", "dns_secret": "dns", "resolver": "[::1]:53"}
    flags = [f"--acme-{name.replace('_', '-')}={value}" for name, value in given.items()]

    assert swarmctl("swarm", "update", *flags, f"--acme-ca={file}", "--no-acme-check")[0] == 0
    assert managers.api.snapshot.cluster.spec.acme == AcmeSpec(**given, ca_pem=ca, skip_check=True)
    assert "is used for wildcard certificates" in swarmctl("secret", "rm", "dns")[1]
    assert f"--acme-ca={ca}" in SwarmFlags(acme_ca=str(file)).words()  # another host lacks the file

    swarmctl("swarm", "update", *(flag.partition("=")[0] + "=" for flag in flags), "--acme-ca=", "--acme-check")
    assert managers.api.snapshot.cluster.spec.acme == AcmeSpec()


def test_bad_settings_are_refused(managers: ServedApi, swarmctl: Swarmctl) -> None:
    for flag, text in {
        "--acme-directory=http://ca.test/dir": "is not a URL",
        "--acme-directory=https://[:::]/": "is not a URL",
        "--acme-directory=staging": "a lab calls no public authority",
        "--acme-email=a@example.com,b@example.com": "is not one address",
        "--acme-resolver=dns.test": "IP or IP:PORT",
        "--acme-resolver=10.0.0.1:0": "IP or IP:PORT",
        "--acme-dns-secret=none": 'there is no secret "none"',
        f"--acme-ca={__file__}": "--acme-ca: not a certificate",
        "--acme-ca=/no/such/file": "cannot be read",
    }.items():
        code, said = swarmctl("swarm", "update", flag)
        assert code != 0 and text in said, flag
    assert not managers.api.snapshot.cluster.spec.HasField("acme")
