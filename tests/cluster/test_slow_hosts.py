"""Hosts that are much slower than usual: small boards, overcommitted virtual machines, hosts under load."""

import time

import pytest

from orchestrator.lab import hosts
from tests.support.lab import TestLab
from tests.support.slowness import slowed

CPUS = 0.05  # for three managers and a worker; they usually need more than that even when idle
SECONDS = 30


@pytest.mark.exclusive
def test_slow_managers_keep_their_leader_and_deploy_a_service(own_lab: TestLab) -> None:
    term = own_lab.json("info")["swarm"]["raft"]["term"]
    pids = [pid for host in own_lab.layout.hosts for pid in hosts.processes(host).all]
    with slowed(own_lab.name, pids, CPUS):
        time.sleep(SECONDS)
    own_lab.swarmctl("service", "create", "--name", "web", "--replicas", "2", "web")
    assert own_lab.json("info")["swarm"]["raft"]["term"] == term
