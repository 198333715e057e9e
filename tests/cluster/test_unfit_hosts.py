"""A host that has the floating address and a volume's writer only half works, in each way in turn."""

import itertools
import time
from pathlib import Path

import pytest
from swarm.specs.https.proxies import HEALTH_PATH

from tests.soak import observing, projects
from tests.soak.clients import floating_address, numbers_in
from tests.soak.operations import Operations
from tests.support.https.site import Site
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.waiting import eventually

CAUSES = {
    "hung-disk": "its disk hangs",
    "tunnel-tcp": "carry no TCP",
    "tunnel": "carry no TCP",
    "read-only-disk": "its disk refuses writes",
}
MANAGERS = ("m1", "m2", "m3")
WRITER, PORT = "ledger_books", projects.WRITER_PORTS["books"]
LONG = {"timeout": 240, "period": 1}
NUMBERS = itertools.count(1)


def write(lab: TestLab, host: str) -> tuple[int, str]:
    """The number of a confirmed write, and the node that has stored it."""
    number = next(NUMBERS)
    words = lab.get(host, PORT, f"/cgi-bin/append?{number}").split()
    assert words[:1] == ["stored"]
    return number, words[1]


def survives(lab: TestLab, site: Site, fault: str) -> None:
    sick = eventually(lambda: observing.holder(lab, site.address))
    other = next(host for host in MANAGERS if host != sick)
    if eventually(lambda: write(lab, other))[1] != sick:
        lab.swarmctl("service", "move", WRITER, sick, timeout=240)
    copied, _ = eventually(lambda: write(lab, other))
    eventually(lambda: any(copied in observing.copy_on(lab, host) for host in MANAGERS if host != sick), **LONG)

    lab.swarmctl("lab", "break", fault, sick)
    began = time.monotonic()
    kept = write(lab, sick)[0] if fault.startswith("tunnel") else copied  # a host with a disk hands all writes over
    eventually(lambda: observing.holder(lab, site.address) not in ("", sick), **LONG)
    print(f"{fault} on {sick}: the address has moved after {time.monotonic() - began:.0f} s")
    eventually(lambda: all(site.request("/").status == 200 for _ in range(6)), **LONG)
    eventually(lambda: write(lab, other)[1] != sick, **LONG)
    print(f"writes continue after {time.monotonic() - began:.0f} s")
    assert kept in numbers_in(lab.get(other, PORT, "/cgi-bin/read"))
    for command in ("status", "doctor", "node ls", f"node inspect --pretty {sick}"):
        done = lab.run(*command.split(), node=other)
        print(said := done.stdout + done.stderr)
        assert CAUSES[fault] in " ".join(said.split()), command
    assert {name for name, node in lab.nodes(other).items() if node["status"].get("unfit")} == {sick}

    lab.heal(sick)
    isolate(lab, sick)
    assert eventually(lambda: write(lab, sick), **LONG)[1] != sick, "the old writer has continued"
    lab.wait_ready(timeout=240)
    assert [each.role for each in observing.containers(lab.name)].count("writer") == 1
    eventually(lambda: lab.get(sick, 80, HEALTH_PATH) == "ok")


@pytest.mark.logs_error("Read-only file system|Input/output error")
def test_the_swarm_leaves_a_host_that_half_works_and_takes_it_back(tmp_path: Path) -> None:
    with temporary_lab(3, 0, with_registry=False, disks=True) as lab:
        isolate(lab, *MANAGERS)
        lab.swarmctl("swarm", "update", "--dispatcher-heartbeat=2s", "--proxy-address", floating_address(lab))
        with Operations(lab, projects.Projects(tmp_path, lab.name)).running():
            site = Site(projects.DOMAIN, floating_address(lab), lab.swarmctl("route", "ca"), timeout=5)
            for fault in CAUSES:
                survives(lab, site, fault)
