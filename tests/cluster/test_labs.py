"""Hosts of a lab leave its swarm, rejoin, are added, broken and removed."""

import asyncio
import errno
import os
import subprocess
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition

from orchestrator.lab import lab as labs
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.waiting import eventually


def swarm_of(lab: TestLab, host: str) -> str:
    (node,) = lab.json("--node", host, "info")["nodes"]
    return str(node["cluster_id"])


def test_a_first_manager_that_left_comes_back_into_the_swarm_of_the_others(own_lab: TestLab) -> None:
    """`lab up` must join the first manager to the existing swarm instead of creating a second one."""
    lab = own_lab
    lab.swarmctl("service", "create", "--name", "web", "--replicas", "2", "web")
    before = swarm_of(lab, "m2")
    lab.swarmctl("swarm", "leave", node="m1")
    said = lab.swarmctl("lab", "up")
    assert "Creating the swarm" not in said
    assert "Joining m1" in said
    assert {swarm_of(lab, host.name) for host in lab.layout.hosts} == {before}
    lab.wait_running("web", 2)

    # A user creates a second swarm on purpose. `lab up` refuses at once instead of waiting.
    lab.swarmctl("swarm", "leave", node="m1")
    lab.swarmctl("swarm", "init", "--advertise-addr", lab.host("m1").address, node="m1")
    code, words = lab.refused("lab", "up")
    assert code == FailedPrecondition.exit_code
    assert "are in different swarms: m1 and m2, m3, w1;" in words
    assert "--node m1 swarm leave --force" in words
    lab.swarmctl("swarm", "leave", "--force", node="m1")
    lab.swarmctl("lab", "up")
    assert swarm_of(lab, "m1") == before


def test_superseded_managers_say_so_when_the_lab_is_started(own_lab: TestLab) -> None:
    lab = own_lab
    lab.swarmctl("lab", "kill", "m2", "m3")
    lab.swarmctl("swarm", "recover", "--force", node="m1", timeout=120)
    lab.swarmctl("lab", "start", "m2", "m3")

    def both_say_why() -> bool:
        with pytest.raises(DeadlineExceeded) as failure:
            asyncio.run(labs.wait_ready(lab.layout, {"m1", "m2", "m3"}, timeout=2))
        words = str(failure.value)
        assert words.startswith("m2, m3 of lab")
        return words.count("recovered or restored without") == 2 and "`swarmctl swarm leave --force`" in words

    eventually(both_say_why)
    for host in ("m2", "m3"):
        lab.swarmctl("swarm", "leave", "--force", node=host)
    assert "Joining m2, m3" in lab.swarmctl("lab", "up")


def serves(lab: TestLab, host: str) -> bool:
    try:
        return bool(lab.get(host, 8080, "/hostname", timeout=2))
    except OSError:
        return False


def can_allocate(lab: TestLab, size: str) -> bool:
    reading = "dd", "if=/dev/zero", "of=/dev/null", f"bs={size}", "count=1"
    return lab.run("run", "--rm", "--network=none", "box", *reading, node="w1").returncode == 0


def hanging_write(lab: TestLab, host: str) -> subprocess.Popen[bytes]:
    place = lab.host(host)
    writer = subprocess.Popen(["nsenter", f"--net={place.namespace_path}", "touch", place.state_directory / "probe"])
    eventually(lambda: "(touch) D" in Path(f"/proc/{writer.pid}/stat").read_text())
    return writer


@pytest.mark.logs_error("No space left|Read-only file system")
def test_an_added_host_is_broken_healed_and_removed() -> None:
    with temporary_lab(1, 0, with_registry=False, encrypted=True, disks=True) as lab:
        lab.add("w1", "--memory=256M")
        lab.add("w2", "--no-join")
        isolate(lab, "m1", "w1", "w2")
        assert set(lab.nodes()) == {"m1", "w1"}
        assert int(lab.nodes()["w1"]["description"]["resources"]["memory_bytes"]) == 256 << 20
        lab.import_busybox("box", "httpd", "dd")
        placed = "--name=web", "--publish=8080:80", "--constraint=node.hostname==w1"
        lab.swarmctl("service", "create", *placed, "box", "httpd", "-f", "-h", "/etc")

        for fault in ("tunnel", "tunnel-tcp", "incoming", "outgoing"):
            eventually(lambda: serves(lab, "m1"))
            lab.swarmctl("lab", "break", fault, "w1")
            assert (serves(lab, "m1"), serves(lab, "w1")) == (False, fault.startswith("tunnel")), fault
            lab.swarmctl("lab", "heal", "w1")
        eventually(lambda: serves(lab, "m1"))

        lab.swarmctl("lab", "break", "low-memory", "w1")
        assert not can_allocate(lab, "100M")
        lab.swarmctl("lab", "heal", "w1")
        assert (can_allocate(lab, "100M"), can_allocate(lab, "300M")) == (True, False)

        for fault, number in (("full-disk", errno.ENOSPC), ("read-only-disk", errno.EROFS)):
            file = lab.host("w2").state_directory / fault
            lab.swarmctl("lab", "break", fault, "w2")
            with pytest.raises(OSError, match=os.strerror(number)):
                file.write_bytes(bytes(1 << 20))
            assert f"already has the fault {fault}" in lab.refused("lab", "break", "hung-disk", "w2")[1]
            lab.swarmctl("lab", "heal", "w2")
            file.write_bytes(bytes(1 << 20))
        lab.swarmctl("lab", "break", "hung-disk", "w2")
        writer = hanging_write(lab, "w2")
        lab.swarmctl("lab", "heal", "w2")
        assert writer.wait(60) == 0

        lab.swarmctl("lab", "break", "full-disk", "w2")
        lab.remove("w2")
        assert not list(lab.layout.state_directory.glob("w2*"))

        # The end of the block checks that `lab down` leaves nothing of these.
        left = {"m1": ["incoming", "read-only-disk"], "w1": ["tunnel-tcp", "hung-disk", "low-memory"]}
        for host, faults in left.items():
            for fault in faults:
                lab.swarmctl("lab", "break", fault, host)
        assert {each["name"]: each["faults"] for each in lab.json("lab", "status")} == left
        writer = hanging_write(lab, "w1")
    writer.wait(60)
    eventually(lambda: f"/{lab.name}/" not in subprocess.check_output(["losetup", "--list"], text=True))
