"""Autolock in a whole swarm: a locked manager disturbs neither the tasks on its node nor the other managers."""

import subprocess

from orchestrator.lab import hosts
from tests.support.lab import TestLab
from tests.support.waiting import eventually


def unlock(lab: TestLab, name: str, key: str) -> subprocess.CompletedProcess[str]:
    return lab.run("swarm", "unlock", node=name, stdin=f"{key}\n")


def test_a_locked_manager_waits_while_its_tasks_and_the_swarm_keep_running(own_lab: TestLab) -> None:
    lab = own_lab

    lab.swarmctl("service", "create", "--name", "web", "--mode", "global", "web")
    tasks = {task.id for task in lab.running("web")}
    asked, name = lab.leader(), next(host.name for host in lab.layout.managers if host.name != lab.leader())
    assert "SWMKEY-1-" in lab.swarmctl("swarm", "update", "--autolock=true", node=asked)
    key = lab.swarmctl("swarm", "unlock-key", "-q", node=asked).strip()
    certificates = lab.host(name).state_directory / "certificates"
    eventually(lambda: (certificates / "manager.locked").exists() and not (certificates / "raft.key").exists())

    lab.kill_daemon(name)
    lab.kill_manager(name)
    lab.start_daemon(name)
    eventually(lambda: "needs to be unlocked" in lab.refused("node", "ls", node=name)[1])
    eventually(lambda: lab.nodes(asked)[name].get("manager_status") == "Unreachable")
    lab.swarmctl("network", "create", "-d", "overlay", "meanwhile", node=asked)
    eventually(lambda: lab.nodes(asked)[name]["status"]["state"] == "ready")  # its agent uses another manager
    assert {task.id for task in lab.running("web")} == tasks

    lab.swarmctl("swarm", "unlock-key", "--rotate", node=asked)  # while it is down, so the old key unlocks it
    assert unlock(lab, name, "SWMKEY-1-wrong").returncode != 0
    done = unlock(lab, name, key)
    assert done.returncode == 0, done.stderr
    eventually(lambda: lab.nodes(asked)[name].get("manager_status") == "Reachable")
    assert "meanwhile" in lab.swarmctl("network", "ls", node=name)
    assert "not locked" in unlock(lab, name, key).stderr

    lab.swarmctl("node", "demote", name, node=asked)
    eventually(lambda: hosts.processes(lab.host(name)).manager is None)
    eventually(lambda: not (certificates / "manager.locked").exists())
    assert {task.id for task in lab.running("web")} == tasks
