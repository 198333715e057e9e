"""Runs commands inside tasks from a machine that has only a certificate, while an agent restarts."""

import os
import re
import subprocess
import time
from pathlib import Path

from swarm.rpc.keepalive import DEAD_PEER_TIMEOUT, PROBE_INTERVAL

from orchestrator.lab import hosts
from tests.support.inventory import FORK_SERVER, program_of
from tests.support.lab import SWARMCTL, TestLab
from tests.support.waiting import eventually


def fork_servers(lab: TestLab, host: str) -> list[int]:
    return [pid for pid in hosts.processes(lab.host(host)).all if program_of(pid) == FORK_SERVER]


def test_a_remote_administrator_is_inside_a_task_while_its_agent_restarts(lab: TestLab, tmp_path: Path) -> None:
    lab.swarmctl("service", "create", "--name", "web", "--constraint", "node.hostname==w1", "web")
    away = lab.outside(tmp_path / "ann", "m2")

    def remote(*words: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run([SWARMCTL, *words], env=away, input=stdin, capture_output=True, timeout=60, check=False)

    data = os.urandom(1 << 20)
    (tmp_path / "data").write_bytes(data)
    assert remote("cp", str(tmp_path / "data"), "web:/data").returncode == 0
    done = remote("exec", "-i", "web", "sh", "-c", "cat - /data; exit 9", stdin=data)
    assert (done.returncode, done.stdout) == (9, data + data)
    assert remote("exec", "web", "/etc/hosts").returncode == 126

    command = [SWARMCTL, "exec", "-i", "web", "sh", "-c", "while read line; do echo got $line; done; exit 5"]
    with (
        subprocess.Popen(command, env=away, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell,
    ):
        assert shell.stdin is not None and shell.stdout is not None
        shell.stdin.write(b"one\n")
        shell.stdin.flush()
        assert shell.stdout.readline() == b"got one\n"
        hosts.kill(fork_servers(lab, "w1"))
        assert remote("exec", "web", "echo", "beside it").stdout == b"beside it\n"
        lab.kill_daemon("w1")
        eventually(lambda: not fork_servers(lab, "w1"))
        shell.stdin.write(b"two\n")
        shell.stdin.close()
        lab.start_daemon("w1")
        assert shell.stdout.read() == b"got two\n"
        assert shell.wait(60) == 5
        lab.wait_ready("w1")


def test_the_first_command_after_a_short_outage_reaches_its_task(lab: TestLab) -> None:
    lab.swarmctl("service", "create", "--name", "web", "--constraint", "node.hostname==w1", "web")
    assert lab.swarmctl("exec", "web", "echo", "before", node="m2") == "before\n"
    lab.cut("w1")
    time.sleep(
        DEAD_PEER_TIMEOUT + 3 * PROBE_INTERVAL
    )  # the agent's kernel drops idle connections, and the managers do not notice
    lab.heal("w1")
    eventually(lambda: lab.swarmctl("exec", "web", "true", node="m3") == "")  # the network is back
    assert lab.swarmctl("exec", "web", "echo", "after", node="m2") == "after\n"


def test_attach_shows_the_output_of_a_task_and_forwards_signals(lab: TestLab) -> None:
    script = "trap 'echo over; exit 3' TERM; while :; do echo on; sleep 0.1; done"
    lab.swarmctl("service", "create", "--name", "talker", "--restart-condition", "none", "web", "sh", "-c", script)
    command = [SWARMCTL, "--lab", lab.name, "attach", "talker"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as attached:
        assert attached.stdout is not None and attached.stdout.readline() == b"on\n"
        attached.terminate()
        assert attached.stdout.read().endswith(b"over\n")
        assert attached.wait(60) == 3


def test_the_shell_of_debug_finds_the_neighbours_of_its_task(lab: TestLab) -> None:
    lab.swarmctl("network", "create", "back")
    options = "--network=back", "--update-monitor=1s", "--host=legacy:192.0.2.1"
    for name in ("orders", "api"):
        lab.swarmctl("service", "create", "--name", name, *options, "web")
    files = "/etc/resolv.conf", "/etc/hosts", "/etc/hostname"
    assert lab.swarmctl("debug", "api", "cat", *files) == lab.swarmctl("exec", "api", "cat", *files)
    assert lab.swarmctl("debug", "api", "getent", "ahostsv4", "legacy").split()[0] == "192.0.2.1"
    assert lab.swarmctl("debug", "api", "getent", "ahostsv4", "orders").split()[2] == "orders"


def test_the_short_commands_take_a_stack_or_name_the_command_that_does(lab: TestLab, tmp_path: Path) -> None:
    for name in ("api", "db"):
        label, script = "--label=com.docker.stack.namespace=shop", f"echo I am {name}; exec sleep 1000"
        lab.swarmctl("service", "create", f"--name=shop_{name}", label, "--init", "web", "sh", "-c", script)
    lab.swarmctl("service", "stop", "shop_db")
    assert sorted(lab.swarmctl("logs", "--all", "--raw", "shop").splitlines()) == ["I am api", "I am db"]
    assert lab.swarmctl("stats", "--no-stream", "--format", "{{.Name}}", "shop") == "shop_api.1\n"
    assert "`swarmctl service ls`" in lab.run("ps").stderr
    assert "`swarmctl debug shop_api`" in lab.run("exec", "shop_api", "zsh").stderr
    assert "`swarmctl exec SERVICE COMMAND`" in lab.run("exec", "shop", "true").stderr
    assert "`swarmctl port-forward SERVICE PORT`" in lab.run("port-forward", "shop", ":80").stderr
    assert lab.run("restart", "shop_api", node="w1").stderr == "Error: No such container: shop_api\n"

    away = lab.outside(tmp_path / "ann", "m2")
    done = subprocess.run(
        [SWARMCTL, "start", "shop_db"], env=away, capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stdout) == (2, "")  # it would have to choose a node
    (hinted,) = re.findall(r"^Hint: .*`swarmctl (.*)`", done.stderr, re.MULTILINE)
    lab.swarmctl(*hinted.split())
    assert len(lab.running("shop_db")) == 1
