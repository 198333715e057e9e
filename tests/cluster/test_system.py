"""Host maintenance: disk space, the ports that other processes use, and defects."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support import commands
from tests.support.cli.reports import files_of
from tests.support.lab import TestLab
from tests.support.waiting import eventually


def usage(lab: TestLab, node: str) -> dict[str, dict[str, Any]]:
    """The disk usage of a node, by type."""
    return {one["type"]: one for one in lab.json("system", "df", node)}


@pytest.fixture
def no_earlier_logs(lab: TestLab) -> None:
    lab.swarmctl("system", "prune", "--force", "--filter", "node=w2")


@pytest.mark.usefixtures("no_earlier_logs")
def test_pruning_frees_the_space_of_ended_tasks_and_leaves_the_running_one(lab: TestLab) -> None:
    say = ("sh", "-c", "head -c 9000 /dev/zero | tr '\\0' x; echo; exec sleep 1000")
    lab.swarmctl("service", "create", "--name", "db", "--constraint", "node.hostname==w2", "web", *say)
    lab.swarmctl("service", "update", "--force", "db")
    (task,) = lab.wait_running("db", 1)

    def replaced() -> dict[str, dict[str, Any]]:
        found = usage(lab, "w2")
        assert found["Logs"]["reclaimable_bytes"] > 9000
        assert found["Containers"]["active"] == 1, "the old task's files go a little after it has ended"
        return found

    before = eventually(replaced)
    assert (before["Logs"]["total"], before["Logs"]["active"]) == (2, 1)
    assert before["Images"]["size_bytes"] > 0

    assert "db.1" in lab.swarmctl("system", "prune", "--force", "--all", "--filter", "node=w2")
    after = usage(lab, "w2")
    assert (after["Logs"]["total"], after["Logs"]["reclaimable_bytes"]) == (1, 0)
    assert after["Images"]["active"] == 1
    assert lab.running("db") == [task]
    assert "x" * 9000 in lab.swarmctl("service", "logs", "db")


@pytest.mark.usefixtures("no_earlier_logs")
def test_standalone_containers_and_their_logs_count(lab: TestLab) -> None:
    write = "head -c 3000000 /dev/zero > /written; echo done; "
    try:
        lab.swarmctl("run", "--name", "exited", "web", "sh", "-c", write, node="w2")
        lab.swarmctl("run", "-d", "--name", "runs", "web", "sleep", "1000", node="w2")
        found = usage(lab, "w2")
        assert (found["Containers"]["total"], found["Containers"]["active"]) == (2, 1)
        assert found["Containers"]["size_bytes"] > found["Containers"]["reclaimable_bytes"] >= 3_000_000
        assert (found["Logs"]["total"], found["Logs"]["reclaimable_bytes"]) == (1, 0)
        assert "exited" in lab.swarmctl("system", "df", "--verbose", "w2")
        lab.swarmctl("system", "prune", "--force", "--filter", "node=w2")
        assert "done" in lab.swarmctl("logs", "exited", node="w2")
    finally:
        lab.swarmctl("rm", "-f", "exited", "runs", node="w2")


def test_a_port_that_a_program_of_one_host_uses_is_refused(lab: TestLab) -> None:
    create = ("service", "create", "--name", "shop", "--publish", "8089:80", "web")
    enter = ["nsenter", f"--net={lab.host('w1').namespace_path}", sys.executable, "-m", "http.server", "8089"]
    with subprocess.Popen(enter, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as program:
        try:
            eventually(lambda: lab.get("w1", 8089, "/"))
            code, said = lab.refused(*create)
        finally:
            program.kill()
    assert code == 4 and f'(pid {program.pid}) on node "w1"' in said and "8089/tcp" in said
    lab.swarmctl(*create)
    assert eventually(lambda: lab.who("w1", 8089))


def nft(lab: TestLab, host: str, commands: str) -> None:
    subprocess.run(["nsenter", f"--net={lab.host(host).namespace_path}", "nft", commands], check=True, timeout=60)


def network_problems(lab: TestLab, *options: str) -> str:
    """What `doctor` says about the networks of w1. The machine itself may have further problems."""
    lines = lab.run("doctor", "w1", "--format", "{{.Check}} {{.Node}} {{.Problem}}", *options).stdout.splitlines()
    return "\n".join(line for line in lines if line.startswith(("tunnels", "connections", "networks", "kernel")))


def test_a_flushed_ruleset_heals_with_one_event_and_the_doctor_repairs_the_table_of_a_container(lab: TestLab) -> None:
    def repairs() -> list[str]:
        return lab.swarmctl("events", "--filter", "event=repair", "--filter", "node=w1").splitlines()

    before = len(repairs())
    lab.swarmctl(
        "service", "create", "--name", "web", "--publish", "8080:80", "--constraint", "node.hostname==w1", "web"
    )
    nft(lab, "w1", "flush ruleset")
    eventually(lambda: repairs()[before:])
    assert lab.who("w1", 8080)
    (task,) = lab.wait_running("web", 1)
    _, pid = lab.task_pid(task.id)
    subprocess.run(["nsenter", f"--net=/proc/{pid}/ns/net", "nft", "delete table ip swarm"], check=True, timeout=60)
    assert f"of task {task.id} was changed" in network_problems(lab, "--fix")
    eventually(lambda: not network_problems(lab))
    (event,) = repairs()[before:]
    assert event.count("table ip swarm is gone") == 1


def test_doctor_and_status_name_closed_ports_but_no_service_that_does_not_listen(lab: TestLab) -> None:
    def status() -> str:
        return " ".join(lab.run("status").stdout.split())

    lab.swarmctl("service", "create", "--name", "web", "--publish", "8080:80", "--publish", "8081:81", "web")
    w1, w2 = lab.host("w1").address, lab.host("w2").address
    closed = (
        f"chain in {{ type filter hook input priority -5; ip saddr {w2} tcp dport 7946 drop; udp dport 4789 drop; }}"
    )
    forward = "chain through { type filter hook forward priority -5; ct status dnat drop; }"
    nft(lab, "w1", f"add table ip closed {{ {closed}; {forward}; }}")
    narrow = "chain in { type filter hook input priority -5; udp dport 4789 ip length > 1400 drop; }"
    try:
        nft(lab, "m3", f"add table ip closed {{ {narrow}; }}")
        found = network_problems(lab)
        assert "but small ones do" in found
        assert f"do not arrive from m1, m2, m3, w2 at {w1}:4789" in found
        assert f"w1 cannot be reached at {w1}:7946 from w2 (timed out)" in found
        named = f"{w1}:7946", f"{w1}:4789/udp", "(only small packets arrive)", "an MTU that"
        eventually(lambda: (said := status()) and all(part in said for part in named), timeout=180)
        nft(lab, "m3", "flush chain ip closed in")
        nft(lab, "w1", "flush chain ip closed in")
        found = network_problems(lab)
        assert f"w1 cannot be reached at {w1}:8080 from " in found and "8081" not in found
    finally:
        for name in ("w1", "m3"):
            nft(lab, name, "add table ip closed; delete table ip closed")
        eventually(lambda: "reach" not in status(), timeout=120)


def test_a_report_has_every_node_and_no_secret_and_a_viewer_gets_no_logs(lab: TestLab, tmp_path: Path) -> None:
    settings = "--env", "KEY=planted-1", "--label", "key=planted-2", "--container-label", "key=planted-3"
    lab.swarmctl(
        "service", "create", "--detach", "--name", "fails", *settings, "web", "sh", "-c", "echo planted-4; exit 3"
    )
    eventually(lambda: "planted-4" in lab.swarmctl("service", "ps", "--no-trunc", "fails"))
    assert lab.swarmctl("doctor", "--report", str(tmp_path / "all")) == f"{tmp_path / 'all'}\n"
    files = files_of(tmp_path / "all")
    assert not files["missing.log"] and "exit code 3" in files["tasks.json"] and "fails" in files["events.json"]
    assert "table ip swarm" in files["w2/ruleset.txt"] and files["m1/manager.log"] and files["w1/swarmd.log"]
    assert [name for name, text in files.items() if "planted" in text or "SWMTKN" in text] == []

    lab.swarmctl("cert", "issue", "reporter", "--role", "viewer", "--output", str(tmp_path / "viewer"))
    viewer = "--host", lab.host("m1").address, "--tls", str(tmp_path / "viewer")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
    commands.swarmctl((*viewer, "doctor", "--report", str(tmp_path / "less")), environment, "", 120)
    files = files_of(tmp_path / "less")
    assert "fails" in files["services.json"] and "viewer" in files["missing.log"]
    assert not any("/" in name for name in files)
