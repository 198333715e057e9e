"""A server proves with its node's key which node it is. The real script runs here, with the real OpenSSL."""

import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import STATE_DIRECTORY
from swarm.identity.peers import Role, TlsFiles

from orchestrator.servers.hosts import require_node
from orchestrator.servers.remote import ScriptResult
from tests.support.managers.certificates import MANAGER, WORKER, TestAuthority


def test_only_the_holder_of_the_key_passes(tmp_path: Path) -> None:
    def run(script: str, *, stdin: bytes, check: bool) -> ScriptResult:
        words = ["sh", "-ec", script.replace(str(STATE_DIRECTORY), str(tmp_path))]
        done = subprocess.run(words, input=stdin, capture_output=True, check=check)
        return ScriptResult(done.returncode, done.stdout.decode(), done.stderr.decode())

    authority, files = TestAuthority(), TlsFiles(tmp_path / "certificates")
    manager, worker = authority.node("m1", MANAGER), authority.node("w1", WORKER)
    with pytest.raises(FailedPrecondition, match="cannot prove that"):
        require_node(Mock(run=run), "m1", manager.ca)
    for other in (worker, TestAuthority().node("m1", MANAGER), authority.person("m1", Role.ADMIN)):
        for certificate in (other.certificate, manager.certificate):
            files.write(other.key, certificate, manager.ca)
            with pytest.raises(FailedPrecondition, match="lacks a key of that node"):
                require_node(Mock(run=run), "m1", manager.ca)
    files.write(manager.key, manager.certificate, manager.ca)
    require_node(Mock(run=run), "m1", manager.ca)
