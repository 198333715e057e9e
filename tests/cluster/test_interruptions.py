"""Kills or stops processes at random moments. Afterwards every service has its tasks, and each task has exactly one
container."""

import random
import re
import threading
import time

import pytest

from orchestrator.lab import hosts
from tests.support.hanging import main_thread_stopped
from tests.support.lab import TestLab, fill
from tests.support.waiting import eventually

PORT = 8092
SEED = 20261120


def create_web(lab: TestLab, replicas: int) -> None:
    lab.swarmctl("service", "create", "--name", "web", "--replicas", str(replicas), "--publish", f"{PORT}:80", "web")


def test_processes_killed_at_random_while_the_service_is_scaled(lab: TestLab) -> None:
    rng = random.Random(SEED)
    create_web(lab, 5)
    for _ in range(8):
        scaling = threading.Thread(
            target=lab.run, args=("service", "scale", "--detach", f"web={rng.randint(3, 9)}"), daemon=True
        )
        scaling.start()
        time.sleep(rng.random() * 0.3)  # a random moment in the work of managers and agents
        host = rng.choice(lab.layout.hosts)
        victims = sorted(hosts.processes(host).all)
        hosts.kill(rng.sample(victims, min(3, len(victims))))
        scaling.join()
        for each in lab.layout.hosts:
            if hosts.processes(each).daemon is None:
                lab.start_daemon(each.name)
    lab.wait_ready()
    lab.swarmctl("service", "scale", "--detach", "web=5")
    lab.wait_consistent({"web": 5})

    def reached() -> bool:
        return all(len({lab.who(host.name, PORT) for _ in range(20)}) == 5 for host in lab.layout.hosts)

    eventually(reached)


def test_swarmd_killed_while_it_compares_a_table_leaves_no_copy(lab: TestLab) -> None:
    def nft(commands: str) -> str:
        return lab.swarmctl("lab", "exec", "w1", "--", "nft", commands)

    hosts.kill([hosts.processes(lab.host("w1")).daemon])
    nft("add table ip6 swarm_local_expected { flags dormant; }; add table ip foreign_expected")
    lab.start_daemon("w1")
    eventually(lambda: "ip6 swarm_local_expected" not in nft("list tables"))
    assert "foreign_expected" in nft("list tables")
    nft("delete table ip foreign_expected")


def test_all_manager_processes_killed_at_once(lab: TestLab) -> None:
    create_web(lab, 5)
    before = {task.id for task in lab.running("web")}
    eventually(lambda: lab.who("w1", PORT))
    for host in lab.layout.managers:
        lab.kill_manager(host.name)
    assert lab.who("w1", PORT)
    eventually(lambda: lab.swarmctl("service", "scale", "web=6"))
    assert before < {task.id for task in lab.running("web")}, "no task was disturbed"
    lab.wait_consistent({"web": 6})


@pytest.mark.exclusive
def test_a_paused_leader_is_replaced_and_follows_when_it_resumes(lab: TestLab) -> None:
    create_web(lab, 3)
    leader = lab.leader()
    with lab.paused(leader, manager=True):
        lab.swarmctl("service", "scale", "web=5")
        assert lab.leader() != leader
    eventually(lambda: "5/5" in lab.swarmctl("service", "ls", node=leader))
    lab.wait_consistent({"web": 5})


@pytest.mark.exclusive
def test_agents_leave_a_leader_whose_event_loop_hangs(lab: TestLab) -> None:
    def manager_of_w1() -> str:
        log = lab.host("w1").log.read_text()
        address = re.findall(r"session \S+ with manager (\S+):", log)[-1]
        return next(host.name for host in lab.layout.managers if host.address == address)

    create_web(lab, 5)
    before = {task.id for task in lab.running("web")}
    lab.lead(hung := manager_of_w1())
    other = next(host.name for host in lab.layout.managers if host.name != hung)
    with main_thread_stopped(hosts.processes(lab.host(hung)).manager):
        eventually(lambda: manager_of_w1() != hung)
        eventually(lambda: lab.leader(other) != hung)
        lab.swarmctl("service", "scale", "web=10", node=other)
    assert before < {task.id for task in lab.running("web")}, "tasks of healthy hosts were replaced"
    lab.wait_consistent({"web": 10})


@pytest.mark.exclusive
def test_a_paused_agent_is_down_and_stops_what_was_replaced_when_it_resumes(lab: TestLab) -> None:
    create_web(lab, 5)
    with lab.paused("w1", manager=False):
        # Its port still accepts connections, so it gets 15 heartbeat periods, which are longer if managers are slow.
        eventually(lambda: lab.state("w1") == "down", timeout=120)
        eventually(lambda: len([t for t in lab.running("web") if t.node != "w1"]) == 5)
        assert len(lab.containers()) == 6, "the paused host's container cannot be stopped yet"
    lab.wait_ready("w1")
    lab.wait_consistent({"web": 5})


def test_a_worker_with_a_full_disk_keeps_its_tasks_and_gets_no_others(lab: TestLab) -> None:
    with lab.small_disk("w1", 3_000_000) as disk:
        create_web(lab, 3)
        there = {task.id for task in lab.running("web") if task.node == "w1"}
        filler = fill(disk)
        eventually(lambda: "node w1 has a full disk" in lab.run("status").stdout)
        lab.swarmctl("service", "scale", "--detach", "web=9")
        assert {task.id for task in lab.wait_running("web", 9, timeout=60) if task.node == "w1"} == there
        filler.unlink()
        eventually(lambda: "full disk" not in lab.run("status").stdout)
        lab.wait_consistent({"web": 9})
