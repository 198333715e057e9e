"""`service run`, `pre_start` and secrets as variables on real hosts."""

import os
import pty
import subprocess
from pathlib import Path

from tests.support.lab import SWARMCTL, TestLab
from tests.support.waiting import eventually

PASSWORD, NEWER = "sesame-51d0", "barley-77e4"
COMPOSE = """\
services:
  app:
    image: web
    command: sh -c 'cat /data/steps > /data/seen; exec sleep 1000'
    stop_grace_period: 0s
    volumes: [data:/data]
    deploy: {update_config: {monitor: 100ms}}
    pre_start:
      - command: sh -c 'echo one >> /data/steps'
      - command: sh -c 'echo $$KEY >> /data/steps'
        environment: {KEY: secret://key}
volumes: {data: {}}
secrets: {key: {content: two}}
"""


def sleeper(lab: TestLab, *flags: str) -> None:
    lab.swarmctl("service", "create", "--name", "app", "--stop-grace-period", "0s", *flags, "web", "sleep", "1000")


def test_a_command_has_the_settings_and_data_of_a_stopped_service(lab: TestLab) -> None:
    sleeper(lab, "--env", "WHO={{.Service.Name}}", "--mount", "source=one-off,target=/data")
    lab.swarmctl("exec", "app", "sh", "-c", "echo kept > /data/file")
    lab.swarmctl("service", "stop", "app")

    script, rows = "cat /data/file -; echo $WHO $MORE >&2; exit 9", "row\n" * 100_000
    done = lab.run("service", "run", "-e", "MORE=1", "app", "sh", "-c", script, stdin=rows)
    assert (done.returncode, done.stdout == f"kept\n{rows}", done.stderr.splitlines()[-1]) == (9, True, "app 1")
    assert lab.refused("service", "run", "app", "missing")[0] == 127

    ours, theirs = pty.openpty()
    command = [
        SWARMCTL,
        "--lab",
        lab.name,
        "service",
        "run",
        "app",
        "sh",
        "-c",
        "test -t 0 && echo $((6 * 7))? && read n; exit $n",
    ]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs) as client, os.fdopen(ours, "r+b", 0) as terminal:
        os.close(theirs)
        assert b"42?" in (line.strip() for line in terminal)  # a slow start prints notes first
        terminal.write(b"5\r")
        assert client.wait(60) == 5
    eventually(lambda: set(lab.services()) == {"app"} and not lab.containers())


def test_a_command_survives_its_agent_but_not_its_client(lab: TestLab) -> None:
    sleeper(lab, "--constraint", "node.hostname==w1")
    command = [SWARMCTL, "--lab", lab.name, "service", "run", "app", "sh", "-c", "echo up; cat; sleep 1000"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as client:
        try:
            assert client.stdin and client.stdout and client.stdout.readline() == b"up\n"
            lab.kill_daemon("w1")
            lab.start_daemon("w1")
            client.stdin.write(b"again\n")
            assert client.stdout.readline() == b"again\n"
        finally:
            client.kill()
    eventually(lambda: len(lab.containers()) == 1, timeout=180)
    eventually(lambda: set(lab.services()) == {"app"}, timeout=90)


def test_a_secret_file_is_masked_wherever_a_task_is_quoted(lab: TestLab) -> None:
    password = "millet-30b9"  # stays in a log, where another test must not find its own
    lab.run("secret", "create", "url", "-", stdin=f"postgres://app:{password}@db/shop\n")
    url = "$(cat /run/secrets/url)"
    create = "service", "create", "--detach", "--secret", "url", "--restart-condition", "none", "--name"
    lab.swarmctl(*create, "crash", "web", "sh", "-c", f"echo cannot reach {url}; exit 1")
    check = (
        "--health-cmd",
        f"echo wrong password {password}; test ! -e /sick",
        "--health-interval",
        "1s",
    )
    lab.swarmctl(*create, "app", *check, "--stop-grace-period", "0s", "web", "sh", "-c", f'sh -c "sleep 1000; :" {url}')
    lab.wait_running("app", 1)
    assert "sleep 1000; : ********" in lab.swarmctl("top", "app")
    lab.swarmctl("exec", "app", "sh", "-c", ": > /sick")
    eventually(lambda: "wrong password ********" in lab.swarmctl("service", "ps", "--no-trunc", "app"))
    eventually(lambda: "cannot reach ********" in lab.run("status").stdout)
    assert password not in lab.run("status").stdout + lab.swarmctl("events", "--since", "10m", "--until", "0s")
    lab.remove_services()
    lab.swarmctl("secret", "rm", "url")


def test_a_secret_variable_is_in_its_processes_and_nowhere_else(lab: TestLab) -> None:
    lab.run("secret", "create", "key", "-", stdin=f"{PASSWORD}\n")
    sleeper(
        lab, "--env", "KEY=secret://key", "--health-cmd", "echo bad $KEY; test ! -e /sick", "--health-interval", "1s"
    )
    assert f"KEY={PASSWORD}\0" in lab.swarmctl("exec", "app", "cat", "/proc/1/environ")
    for way in (("exec",), ("service", "run")):
        assert lab.swarmctl(*way, "app", "sh", "-c", "echo $KEY") == f"{PASSWORD}\n"
    places = [path for host in lab.layout.hosts for path in (host.state_directory, host.run_directory)]
    found = subprocess.run(["grep", "-rlaF", PASSWORD, *places], capture_output=True, text=True, check=False).stdout
    assert {Path(path).parent.parent.name for path in found.splitlines()} == {"files"}  # the tmpfs
    assert PASSWORD not in lab.swarmctl("service", "inspect", "app")

    lab.swarmctl("exec", "app", "sh", "-c", ": > /sick")
    eventually(lambda: "bad ********" in lab.swarmctl("service", "ps", "--no-trunc", "app"))
    assert lab.run("secret", "rotate", "key", "-", stdin=NEWER).returncode == 0
    assert lab.swarmctl("exec", "app", "sh", "-c", "echo $KEY") == f"{NEWER}\n"
    lab.remove_services()
    lab.swarmctl("secret", "rm", "key")


def test_pre_start_steps_run_in_order_and_a_hung_one_keeps_the_old_task(lab: TestLab, tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text(COMPOSE)
    for _ in range(2):
        lab.swarmctl("stack", "deploy", "-c", str(file), "steps")
    lab.swarmctl("service", "restart", "steps_app")
    eventually(lambda: lab.swarmctl("exec", "steps_app", "cat", "/data/seen") == "one\ntwo\n")

    (task,) = lab.running("steps_app")
    file.write_text(
        COMPOSE.replace("1000", "2000").replace(
            "pre_start:", "pre_start:\n      - {command: sleep 1000, x-timeout: 2s}"
        )
    )
    assert "exceeded the job's timeout" in lab.refused("stack", "deploy", "-c", str(file), "steps")[1]
    assert [each.id for each in lab.running("steps_app")] == [task.id]
    lab.swarmctl("stack", "rm", "steps")
