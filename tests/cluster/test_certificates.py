"""Rotates the CA of a running swarm."""

import threading

from swarm.identity.peers import TlsFiles

from tests.support.lab import TestLab
from tests.support.waiting import eventually

PORT = 8098


def test_the_ca_is_rotated_while_requests_are_answered_and_the_leader_stays(own_lab: TestLab) -> None:
    lab = own_lab
    lab.swarmctl("service", "create", "--name", "web", "--publish", f"{PORT}:80", "--replicas", "3", "web")
    former = lab.swarmctl("swarm", "ca")
    old_token = lab.swarmctl("swarm", "join-token", "-q", "worker").strip()
    term = lab.json("info")["swarm"]["raft"]["term"]
    failures: list[str] = []
    rotated = threading.Event()

    def ask() -> None:
        while not rotated.is_set():
            try:
                lab.get("m2", PORT, timeout=10)
            except OSError as error:
                failures.append(str(error))

    eventually(lambda: lab.get("m2", PORT))
    asking = threading.Thread(target=ask)
    asking.start()
    try:
        present = lab.swarmctl("swarm", "ca", "--rotate")
        assert present == lab.swarmctl("swarm", "ca") != former

        def only_the_new_one() -> bool:
            trusted = {TlsFiles(host.state_directory / "certificates").read().ca for host in lab.layout.hosts}
            return trusted == {present.encode()}

        eventually(only_the_new_one)
    finally:
        rotated.set()
        asking.join()
    assert failures == []
    assert lab.json("info")["swarm"]["raft"]["term"] == term

    lab.kill("m3")
    lab.start("m3")
    lab.kill_daemon("w1")
    lab.start_daemon("w1")
    lab.wait_ready()
    lab.swarmctl("service", "scale", "web=5")

    host = lab.host("w1")
    lab.swarmctl("swarm", "leave", node="w1")
    join = "swarm", "join", "--advertise-addr", host.address, lab.host("m1").address, "--token"
    assert "the cluster's CA was rotated since" in lab.refused(*join, old_token, node="w1")[1]
    lab.swarmctl(*join, lab.swarmctl("swarm", "join-token", "-q", "worker").strip(), node="w1")
