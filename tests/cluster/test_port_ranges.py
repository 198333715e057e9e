"""Ranges of 10,001 UDP ports, as a TURN server publishes them, lead to their tasks with one rule each."""

import socket
from pathlib import Path

from tests.support.lab import temporary_lab
from tests.support.waiting import eventually

STACK = """
services:
  relay:
    image: server
    command: /bin/sleep 1000
    stop_grace_period: 1s
    ports: ["10000-20000:10000-20000/udp"]
    deploy: {placement: {constraints: [node.hostname==w1]}, update_config: {monitor: 1s}}
  shifted:
    image: server
    command: /bin/sleep 1000
    stop_grace_period: 1s
    ports: ["20001-30001:40001-50001/udp"]
    deploy: {replicas: 2, update_config: {monitor: 1s}}
  direct:
    image: server
    command: /bin/sleep 1000
    stop_grace_period: 1s
    ports: [{published: 61000-63000, target: 61000-63000, protocol: udp, mode: host}]
    deploy: {placement: {constraints: [node.hostname==w1]}, update_config: {monitor: 1s}}
"""


def test_long_ranges_lead_to_their_tasks(tmp_path: Path) -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        for host in ("m1", "w1"):
            lab.swarmctl("lab", "exec", host, "--", "ip", "route", "replace", "unreachable", "default")
        lab.import_busybox("server", "sleep")
        (file := tmp_path / "compose.yaml").write_text(STACK)
        lab.swarmctl("stack", "deploy", "-c", str(file), "turn")
        tasks = lab.wait_running("turn_direct", 1)

        def target_of(host: str, port: int) -> int:
            """The container's port to which the host forwards a datagram. 0 if it forwards none."""
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.sendto(b"x", (lab.host(host).address, port))
                flow = f"sport={client.getsockname()[1]} dport={port} "
            flows = lab.swarmctl("lab", "exec", host, "--", "cat", "/proc/net/nf_conntrack").splitlines()
            replies = [line.partition(flow)[2] for line in flows if flow in line]
            forwarded = [reply for reply in replies if f"src={lab.host(host).address} " not in reply]
            return int(forwarded[0].partition("sport=")[2].split()[0]) if forwarded else 0

        def expect(host: str, targets: dict[int, int]) -> None:
            def leads_there() -> bool:
                assert {port: target_of(host, port) for port in targets} == targets
                return True

            eventually(leads_there, timeout=20)

        expect("m1", {10000: 10000, 15000: 15000, 20000: 20000, 20001: 40001, 30001: 50001, 30002: 0, 61000: 0})
        expect("w1", {61000: 61000, 63000: 63000})
        assert lab.swarmctl("lab", "exec", "m1", "--", "nft", "list", "ruleset").count("chain port_udp_") == 2

        lab.swarmctl("stack", "deploy", "-c", str(file), "turn")
        assert lab.running("turn_direct") == tasks
        assert "15000/udp is already published" in lab.refused("service", "create", "-p", "15000:53/udp", "server")[1]

        lab.swarmctl("service", "update", "--detach", "--publish-rm", "14000-15000/udp", "turn_relay")
        expect("m1", {13999: 13999, 14000: 0, 15000: 0, 15001: 15001})
        assert "*:10000-13999->10000-13999/udp, *:15001-20000->15001-20000/udp" in lab.swarmctl("service", "ls")
