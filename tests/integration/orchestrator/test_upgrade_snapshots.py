"""The snapshot of `swarm upgrade`, with the real shell and OpenSSL."""

import subprocess

import pytest

from orchestrator.cli import main
from orchestrator.servers import hosts
from orchestrator.servers.installation import layout
from orchestrator.servers.remote import ScriptResult
from orchestrator.servers.upgrade import snapshots

KEY = "SWMKEY-1-a+b/c"


class ThisHost:
    def run(self, script, *, stdin=b"", timeout=60, check=True):
        assert KEY not in script
        done = subprocess.run(["sh", "-ec", script], input=stdin, capture_output=True, timeout=timeout, check=check)
        return ScriptResult(done.returncode, done.stdout.decode(), done.stderr.decode())


@pytest.fixture
def server(tmp_path, monkeypatch):
    """Its `swarmctl` saves only snapshots without images."""
    saves = f'echo {KEY} >"$5"; ln -sf "$5" {tmp_path}/written'
    (tmp_path / "swarmctl").write_text(f'[ "$# $4" = "5 --no-images" ] || exit 2; {saves}')
    monkeypatch.setattr(hosts, "SWARMCTL", f"sh {tmp_path}/swarmctl")
    monkeypatch.setattr(layout, "SNAPSHOTS", tmp_path / "backups")
    return ThisHost()


def test_only_the_unlock_key_opens_it_and_earlier_readable_ones_are_found(server, tmp_path, capsys):
    assert snapshots.readable(server) == []
    plain, _, last = (snapshots.save(server, label, key) for label, key in (("1", ""), ("2", KEY), ("3", KEY)))
    assert sorted(layout.SNAPSHOTS.iterdir()) == [plain, last]
    assert snapshots.readable(server) == [str(plain)]
    assert KEY.encode() not in last.read_bytes() and not (tmp_path / "written").exists()

    assert main.run(["swarm", "snapshot", "restore", str(last)]) == 2
    advised = capsys.readouterr().err.splitlines()[-1].replace("-out /run/swarm.snapshot", "-pass stdin")
    assert server.run(advised, stdin=KEY.encode()).out.strip() == KEY


def test_a_failure_keeps_the_earlier_snapshot(server, tmp_path):
    earlier = snapshots.save(server, "1", KEY)
    (tmp_path / "swarmctl").write_text("exit 1")
    with pytest.raises(subprocess.CalledProcessError):
        snapshots.save(server, "2", KEY)
    assert list(layout.SNAPSHOTS.iterdir()) == [earlier]
