"""A node leaves the swarm. Nothing of its membership stays on the host, and it can join again."""

import contextlib
from pathlib import Path

from orchestrator.lab import hosts, wiring
from tests.support.lab import TestLab
from tests.support.waiting import eventually


def runs_only(host, count: int) -> bool:
    commands = []
    for pid in hosts.processes(host).all:
        with contextlib.suppress(OSError):  # it has just exited
            commands.append(Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " "))
    assert len(commands) == count, "\n".join(commands)
    return True


def test_a_worker_that_leaves_under_load_leaves_nothing_behind(lab: TestLab) -> None:
    host = lab.host("w2")
    lab.kill("w2")  # what earlier tests did with Docker's clients belongs to no membership, and would stay
    lab.start("w2")
    lab.wait_ready()
    keeper = int((host.run_directory / "docker-socket.pid").read_text().split()[0])
    hosts.kill([keeper])  # swarmd starts another
    ports = "--publish=8097:80", "--domain=web.test,port=80"
    lab.swarmctl("service", "create", "--name", "web", *ports, "--replicas", "10", "web")
    assert any(task.node == "w2" for task in lab.running("web"))
    assert wiring.cgroups_of(host.cgroup) and len(wiring.mounts_below(host.run_directory, host.state_directory)) > 1
    token = lab.swarmctl("swarm", "join-token", "-q", "worker").strip()
    gone = [node["id"] for node in lab.json("node", "ls") if node["description"]["hostname"] == "w2"]
    lab.swarmctl("swarm", "update", f"--proxy-constraint-add=node.id=={gone[0]}")
    try:
        eventually(lambda: list(host.run_directory.glob("proxy/[0-9]*.sock")), timeout=60)
        lab.swarmctl("swarm", "leave", node="w2")
    finally:
        lab.swarmctl("swarm", "update", f"--proxy-constraint-rm=node.id=={gone[0]}")
    try:
        assert wiring.cgroups_of(host.cgroup) == []
        # The lab's own mount, and swarmd's mount for secrets, which is empty now.
        own = [str(host.run_directory / "files"), str(host.run_directory)]
        assert wiring.mounts_below(host.run_directory, host.state_directory) == own
        assert lab.swarmctl("lab", "exec", "w2", "--", "nft", "list", "tables").strip() == ""
        links = lab.swarmctl("lab", "exec", "w2", "--", "ip", "-o", "link").splitlines()
        assert sorted(line.split(":")[1].split("@")[0].strip() for line in links) == ["eth0", "lo"]
        # Only swarmd, which waits for the next swarm, and the process that keeps the socket for Docker's clients open.
        eventually(lambda: runs_only(host, 2))
        left = {path.name for path in host.run_directory.iterdir()}
        assert left <= {
            "boot-id",
            "files",
            "images",
            "images-configuration",
            "swarmd.sock",
            "node.summary",
            "docker.sock",
            "docker-socket.pid",
            "e",
        }, left
        assert not list((host.run_directory / "files").iterdir())
    finally:
        lab.swarmctl("swarm", "join", "--token", token, f"{lab.host('m1').address}:2377", node="w2")
        lab.wait_ready("w2")
        for node_id in gone:
            lab.swarmctl("node", "rm", "--force", node_id)
    lab.swarmctl("service", "scale", "web=15")
    assert any(task.node == "w2" for task in lab.running("web"))
