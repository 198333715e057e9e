"""TLS settings for servers outside the swarm."""

import ssl
import subprocess

import pytest
from swarm.host.tls import client_context

from tests import ROOT


def test_certificates_are_checked_but_not_strictly(monkeypatch: pytest.MonkeyPatch) -> None:
    as_in_python_3_13 = ssl.create_default_context()
    as_in_python_3_13.verify_flags |= ssl.VERIFY_X509_STRICT
    monkeypatch.setattr(ssl, "create_default_context", lambda **_: as_in_python_3_13)
    context = client_context()
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
    assert context.check_hostname and context.verify_mode == ssl.CERT_REQUIRED


def test_no_other_module_uses_pythons_defaults() -> None:
    root = ROOT
    words = ["grep", "-rl", "--include=*.py", "create_default_context", "agent", "orchestrator", "proto"]
    assert subprocess.check_output(words, cwd=root, text=True).split() == [
        "orchestrator/servers/package/interpreter.py",  # it may import only the standard library
        "proto/swarm/host/tls.py",
    ]
