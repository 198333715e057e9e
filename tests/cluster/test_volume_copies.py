"""Volumes with copies on real hosts. `test_examples_database` has lost hosts and partitions."""

import json
import os
import re
from pathlib import Path

from swarm.basics.clock import duration
from swarm.basics.packing import packed
from swarm.rpc.channels import open_blocking_local
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub

from agent.volumes.blocks.files import descriptor_path, opened
from tests.support.lab import TestLab
from tests.support.labs.volumes import copies_on
from tests.support.volumes.compared_pair import rot
from tests.support.waiting import eventually

COUNT = "i=$(wc -l < /data/log 2>/dev/null || echo 0); while :; do i=$((i+1)); echo $i >> /data/log; sleep 0.05; done"


def create(lab: TestLab, name: str, script: str = COUNT) -> str:
    """Starts a service that counts in a file of its volume. Returns its host once another one has a copy."""
    spec = types.VolumeSpec(name=name, copies=types.VolumeCopies(count=1, every=duration(2)))
    with open_blocking_local(lab.host("m1").control_socket) as channel:
        ControlStub(channel).CreateObject(control.CreateObjectRequest(kind="volume", spec=packed(spec)))
    mount = f"type=volume,source={name},target=/data"
    lab.swarmctl("service", "create", "--name", name, "--mount", mount, "--entrypoint", "/bin/sh", "web", "-c", script)
    primary = lab.running(name)[0].node
    eventually(lambda: copies_on(lab, name) - {primary})
    return primary


def counted(lab: TestLab, name: str, host: str) -> list[int]:
    return [int(line) for line in (lab.host(host).state_directory / "volumes" / name / "log").read_text().split()]


def moved(lab: TestLab, name: str, primary: str) -> str:
    """Waits until the service runs on another host, and returns that."""

    def elsewhere() -> str:
        return "".join(task.node for task in lab.running(name) if task.node != primary)

    return eventually(elsewhere, timeout=90)


def test_a_drained_host_hands_on_its_volume_without_losing_a_write(lab: TestLab) -> None:
    primary = create(lab, "orders")
    lab.swarmctl("node", "update", "--availability", "drain", primary)
    try:
        target = moved(lab, "orders", primary)
        before = counted(lab, "orders", primary)
        eventually(lambda: len(counted(lab, "orders", target)) > len(before) + 20)
        after = counted(lab, "orders", target)
        assert after == list(range(1, len(after) + 1))
        assert after[: len(before)] == before
    finally:
        lab.swarmctl("node", "update", "--availability", "active", primary)


def test_a_move_repairs_a_damaged_copy_and_status_leads_to_its_version(lab: TestLab) -> None:
    primary = create(lab, "ledger", f"[ -e /data/note ] || echo note > /data/note; {COUNT}")
    (other,) = copies_on(lab, "ledger") - {primary}
    rounds = lab.host(other).state_directory / "volumes/.copies/ledger/complete/content/log"
    eventually(lambda: len(rounds.read_text().split()) > 100)  # the note has settled, so no round reads it any more
    rot(rounds.with_name("note"))

    moving = lab.run("service", "move", "ledger", other, timeout=150)
    assert moving.returncode == 0 and "differed from its copy" in moving.stderr
    assert lab.inside(lab.running("ledger")[0].id, "cat", "/data/note") == "note\n"

    def advice() -> str:
        findings = json.loads(lab.run("status", "--format", "json").stdout)["findings"]
        return "".join(each["advice"] for each in findings if each["kind"] == "copy-differs")

    kept, removal = re.search(r"`swarmctl (.*?) > kept.tar`.*Then: swarmctl (.*)", eventually(advice)).groups()
    assert lab.shell(f"{kept} | tar -xO") == "oote\n"
    lab.shell(removal)
    eventually(lambda: not advice())
    lab.swarmctl("service", "rm", "ledger")


# Each number goes into a page of a large file, and then into the log.
PAGES = """
yes | head -c 33554432 > /data/table; i=0
while usleep 50000; do
  i=$((i+1)); echo $i | dd of=/data/table bs=8k seek=$((i * 7 % 4096)) conv=notrunc 2>/dev/null; echo $i >> /data/log
done
"""


def test_a_large_file_is_copied_by_its_changed_blocks(lab: TestLab) -> None:
    primary = create(lab, "pages", PAGES)
    (other,) = copies_on(lab, "pages") - {primary}
    place, seen = lab.host(other).state_directory / "volumes/.copies/pages", {}

    def has_five_patched_copies() -> bool:
        with opened(str(place / "complete/content"), os.O_RDONLY) as copy:  # a round may exchange it meanwhile
            last = len(Path(descriptor_path(copy), "log").read_text().split())
            table = Path(descriptor_path(copy), "table").read_bytes()
        numbers = {table[start : start + 8].split()[0] for start in range(0, len(table), 8192)} - {b"y"}
        if list(place.glob("spares/*")):
            seen[last] = sorted(map(int, numbers))
        return len(seen) >= 5

    try:
        eventually(has_five_patched_copies, timeout=90, period=0.5)
    finally:
        lab.swarmctl("service", "rm", "pages")
    for last, numbers in seen.items():
        assert numbers in (list(range(1, last + 1)), list(range(1, last + 2)))


# The application stores a file, and then the database stores the row that names it. Each first records what it found.
SHOP = """
x-common: &common
  image: web
  entrypoint: [sh, -c]
  stop_signal: SIGKILL
services:
  app:
    <<: *common
    command:
      - |
        cp /files/all /found; i=$$(cat /files/all | wc -l)
        while usleep 20000; do echo $$((i += 1)) >> /files/all; timeout 2 wget -qO- http://db:81/cgi-bin/row?$$i; done
    volumes: ["files:/files"]
    deploy: {placement: {constraints: [node.role==worker]}}
  db:
    <<: *common
    command:
      - |
        cp /rows/all /found; mkdir -p /db/cgi-bin
        printf '#!/bin/sh\\necho $$QUERY_STRING >> /rows/all; echo' > /db/cgi-bin/row; chmod +x /db/cgi-bin/row
        httpd -f -p 81 -h /db
    volumes: ["rows:/rows"]
    deploy: {placement: {constraints: [node.role==worker]}}
volumes:
  files: {x-copies: {count: 1, every: 1h, failover: 30s}}
  rows: {x-copies: {count: 1, every: 2s, failover: 30s}}
"""


def test_no_row_lacks_its_file_after_the_host_of_both_volumes_has_died(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(SHOP)
    services, rows = (
        ("pair_app", "pair_db"),
        lab.host("w2").state_directory / "volumes/.copies/pair_rows/complete/content/all",
    )
    lab.swarmctl("node", "update", "--availability", "pause", "w2")
    lab.swarmctl("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"), "pair", timeout=180)
    lab.swarmctl("node", "update", "--availability", "active", "w2")
    first = len(eventually(lambda: rows.read_text().split(), timeout=90))
    eventually(lambda: len(rows.read_text().split()) > first + 50, timeout=90)
    forecast = lab.swarmctl("status", "--without", "w1")

    lab.kill("w1")
    try:
        for service in services:
            eventually(lambda service=service: "w2" in {task.node for task in lab.running(service)}, timeout=120)
        files, named = (eventually(lambda s=s: lab.swarmctl("exec", s, "cat", "/found").split()) for s in services)
        assert len(named) > 50 and set(named) <= set(files)
        assert "later writes" not in " ".join((forecast + lab.run("status").stdout).split())
    finally:
        lab.start("w1")


def test_the_nodes_with_copies_that_fail_over_get_each_new_image_and_keep_it(lab: TestLab, tmp_path: Path) -> None:
    others = len(lab.layout.hosts) - 1
    (tmp_path / "compose.yaml").write_text(
        "services: {db: {build: ., command: sh -c 'date >/data/log; exec httpd -f', volumes: ['data:/data']}}\n"
        f"volumes: {{data: {{x-copies: {{count: {others}, every: 2s, failover: 30s}}}}}}\n"
    )

    def check_all_have(image_id: str) -> bool:
        short = image_id.removeprefix("sha256:")[:12]
        listed = {host.name: lab.swarmctl("--node", host.name, "image", "ls", "--all") for host in lab.layout.hosts}
        assert not {name: images for name, images in listed.items() if short not in images}, short
        return True

    for version in ("one", "two"):
        (tmp_path / "Dockerfile").write_text(f"FROM web\nLABEL version={version}\n")
        deploy = ("stack", "deploy", "--format=json", "-c", str(tmp_path / "compose.yaml"), "warm")
        (image,) = json.loads(lab.swarmctl(*deploy, timeout=180))["images"]
        built = lab.swarmctl("image", "inspect", "--format={{.Id}}", image["name"]).strip()
        eventually(lambda built=built: check_all_have(built), timeout=45)
    (task,) = lab.running("warm_db")
    for host in (each for each in lab.layout.hosts if each.name != task.node):
        held = host.state_directory / "images-held"
        eventually(lambda held=held: json.loads(held.read_text()).get(built.removeprefix("sha256:")))
