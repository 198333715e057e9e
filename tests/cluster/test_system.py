"""Host maintenance: disk space, the ports that other processes use, and defects."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

from tests.support.lab import TestLab, eventually


def usage(lab: TestLab, node: str) -> dict[str, dict[str, Any]]:
    """The disk usage of a node, by type."""
    return {one["type"]: one for one in lab.json("system", "df", node)}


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


def test_the_doctor_finds_a_closed_tunnel_port_and_repairs_a_changed_table(lab: TestLab) -> None:
    def nft(commands: str) -> None:
        enter = ["nsenter", f"--net={lab.host('w1').namespace_path}", "nft", commands]
        subprocess.run(enter, check=True, timeout=10)

    def problems(*options: str) -> dict[str, str]:
        """What is wrong with the node's networks. The machine itself may have further problems."""
        lines = lab.run("doctor", "w1", "--format", "{{.Check}}={{.Problem}}", *options).stdout.splitlines()
        found = dict(line.split("=", 1) for line in lines)
        return {check: problem for check, problem in found.items() if check in ("tunnels", "networks", "kernel")}

    nft("add table ip closed { chain in { type filter hook input priority -5; udp dport 4789 drop; }; }")
    nft("flush chain ip swarm source_nat")
    found = problems("--fix")
    nft("delete table ip closed")
    assert found.keys() == {"tunnels", "networks"}
    assert "do not arrive from m1, m2, m3, w2" in found["tunnels"] and "source_nat" in found["networks"]
    eventually(lambda: not problems())
