"""`swarmctl run` and related commands in a terminal, on this host and on another node."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.lab import SWARMCTL, TestLab
from tests.support.terminal import Terminal
from tests.support.waiting import eventually


@pytest.fixture
def node(lab: TestLab) -> Iterator[TestLab]:
    """The lab. Its standalone containers are removed afterwards."""
    yield lab
    for host in ("m1", "w1"):
        for name in lab.swarmctl("ps", "-aq", node=host).split():
            lab.swarmctl("rm", "-f", "-v", name, node=host)


def test_a_shell_in_a_terminal(node: TestLab) -> None:
    swarmctl = (str(SWARMCTL), "--lab", node.name)
    resized = 'while [ "$(stty size)" = "24 80" ]; do sleep 0.05; done'
    script = f"stty size; {resized}; stty size; while read line; do echo got $line; done; exit 5"
    first = Terminal(*swarmctl, "run", "-it", "--name", "shell", "--node", "w1", "web", "sh", "-c", script)
    assert b"24 80" in first.until(b"24 80\r\n"), "the first output is there"
    first.resize(30, 100)
    first.until(b"30 100\r\n")
    first.type(b"\x10\x11")  # ctrl-p ctrl-q
    assert first.exit_code() == 0

    again = Terminal(*swarmctl, "attach", "--node", "w1", "shell")
    eventually(again.is_raw, timeout=60)  # entering raw mode discards earlier input
    again.type(b"one\n")
    again.until(b"got one\r\n")  # only an open session can be resumed
    node.kill_daemon("w1")
    again.type(b"two\n")
    node.start_daemon("w1")
    again.until(b"got two\r\n")
    again.type(b"\x04")
    assert again.exit_code() == 5
    node.wait_ready("w1")

    third = Terminal(*swarmctl, "start", "-ai", "--node", "w1", "shell")
    third.until(b"24 80\r\n")
    third.type(b"\x03")
    assert third.exit_code() == 130


def test_streams_and_exit_codes_without_a_terminal(node: TestLab) -> None:
    def run(*words: str, stdin: bytes = b"") -> tuple[int, bytes, bytes]:
        command = [str(SWARMCTL), "--lab", node.name, "run", "--rm", *words]
        done = subprocess.run(command, input=stdin, capture_output=True, timeout=60, check=False)
        return done.returncode, done.stdout, done.stderr

    data = os.urandom(1 << 20)
    assert run("-i", "web", "cat", stdin=data) == (0, data, b"")
    assert run("web", "sh", "-c", "echo out; echo err >&2; exit 3") == (3, b"out\n", b"err\n")
    assert run("web", "nonsense")[0] == 127
    assert run("web", "/etc")[0] == 126
    assert run("--pull", "never", "nowhere", "true")[0] == 125
    assert run("--network", "nowhere", "web", "true")[0] == 125
    assert node.swarmctl("ps", "-aq") == "", "nothing is left of them"
    command = [
        str(SWARMCTL),
        "--lab",
        node.name,
        "run",
        "--rm",
        "web",
        "sh",
        "-c",
        "trap 'exit 7' INT; echo on; while :; do sleep 0.1; done",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as running:
        assert running.stdout is not None and running.stdout.readline() == b"on\n"
        running.send_signal(2)
        assert running.wait(60) == 7


def test_containers_find_each_other_in_a_bridge_network(node: TestLab) -> None:
    run = node.swarmctl
    run("network", "create", "--driver", "bridge", "shop")
    serve = "mkdir /w; echo hello > /w/index.html; exec httpd -f -h /w"
    run("run", "-d", "--name", "server", "--network", "shop", "web", "sh", "-c", serve)
    ask = "for n in 1 2 3 4 5 6 7 8 9; do wget -qO- http://server && exit; sleep 0.3; done; exit 1"
    assert run("run", "--rm", "--network", "shop", "web", "sh", "-c", ask) == "hello\n"
    run("run", "-d", "--name", "client", "web", "sleep", "1000")
    run("network", "connect", "shop", "client")
    assert run("exec", "client", "sh", "-c", ask) == "hello\n"
    assert "shop" in run("network", "ls") and "shop" not in run("network", "ls", "--node", "w1")
    assert "active endpoints" in node.refused("network", "rm", "shop")[1]
    run("rm", "-f", "server", "client")
    run("network", "rm", "shop")


def test_prune_removes_the_anonymous_volumes_of_removed_containers(node: TestLab) -> None:
    def volume_of(name: str) -> str:
        node.swarmctl("run", "--name", name, "--volume", "/data", "web", "true")
        return node.swarmctl("inspect", "--format", "{{(index .Mounts 0).Name}}", name).strip()

    kept, unused = volume_of("stopped"), volume_of("removed")
    node.swarmctl("rm", "removed")
    pruned = node.swarmctl("volume", "prune", "--force").split()
    assert unused in pruned and kept not in pruned


def test_the_life_of_a_container(node: TestLab, tmp_path: Path) -> None:
    run = node.swarmctl
    script = "echo begun; echo $A > /file; exec sleep 1000"
    made = run("run", "-d", "--name", "one", "-e", "A=1", "-p", "80", "-m", "64m", "web", "sh", "-c", script).strip()
    assert run("ps", "--no-trunc", "-q").strip() == made
    eventually(lambda: run("logs", "one") == "begun\n" or None)
    assert run("exec", "one", "cat", "/file") == "1\n"
    assert "sleep 1000" in run("top", "one")
    assert "one " in run("stats", "--no-stream", "one")
    assert run("port", "one", "80").startswith("0.0.0.0:")
    assert "A /file" in run("diff", "one").splitlines()
    assert run("inspect", "-f", "{{.State.Status}} {{.HostConfig.Memory}}", "one") == f"running {64 << 20}\n"
    run("update", "-m", "80m", "one")
    run("stop", "-t", "0", "one")
    assert run("wait", "one") == "137\n"
    (tmp_path / "in").write_text("new\n")
    (tmp_path / "link").symlink_to("file")
    run("cp", str(tmp_path / "in"), "one:/file")
    run("cp", str(tmp_path / "link"), "one:/link")
    run("cp", "-L", "one:/link", str(tmp_path / "out"))
    assert (tmp_path / "out").read_text() == "new\n", "files go in and out while it does not run"
    run("rename", "one", "two")
    run("commit", "two", "changed")
    assert run("run", "--rm", "changed", "cat", "/file") == "new\n"
    assert run("ps", "--all-nodes", "-a", "--format", "{{.Names}} {{.Node}}") == "two m1\n"
    assert node.refused("exec", "nobody", "true")[0] == 3
    run("rm", "two")
    run("image", "rm", "changed")
    assert run("ps", "-aq") == ""
