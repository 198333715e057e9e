"""An encrypted lab on the kernel's WireGuard: m1 and w1 are reachable, and w2 and w3 are behind NAT."""

import contextlib
from collections.abc import Iterator

from swarm.basics.names import WIREGUARD_PORTS

from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.wire import Pair, capture, repeating
from tests.support.waiting import eventually

TIMEOUT = 900


def deploy(lab: TestLab) -> list[Pair]:
    """Two reachable hosts, one of them with a host behind NAT, and two hosts behind NAT."""
    lab.swarmctl("swarm", "update", "--dispatcher-heartbeat", "60s", timeout=TIMEOUT)
    lab.import_busybox("idle", "sleep", "ip")
    lab.swarmctl("network", "create", "inner", timeout=TIMEOUT)
    service = ("--name=idle", "--mode=global", "--network=inner", "idle", "/bin/sleep", "100000")
    lab.swarmctl("service", "create", "--detach", *service, timeout=TIMEOUT)
    lab.wait_running("idle", 4, timeout=TIMEOUT)
    return [Pair(lab, "idle", near, far) for near, far in (("m1", "w1"), ("w1", "w2"), ("w2", "w3"))]


def reports(lab: TestLab) -> dict[str, dict]:
    return {name: node["description"]["mesh"] for name, node in lab.nodes().items()}


def keys(lab: TestLab) -> set[str]:
    return {key["public_key"] for report in reports(lab).values() for key in report["peer"]["keys"]}


def rotate(lab: TestLab) -> None:
    before = keys(lab)
    lab.swarmctl("swarm", "rotate-keys", timeout=TIMEOUT)
    eventually(lambda: not before & keys(lab), timeout=TIMEOUT, period=2)


@contextlib.contextmanager
def undisturbed(lab: TestLab, pairs: list[Pair]) -> Iterator[set[int]]:
    """No pair loses a datagram or its connection during the block, and the switch sees nothing plain. Yields the
    WireGuard ports that it sees."""
    with capture(lab) as seen, contextlib.ExitStack() as traffic:
        for pair in pairs:
            traffic.enter_context(pair.lossless(pause=0.2))
            traffic.enter_context(repeating(traffic.enter_context(pair.connection()), 2))
        yield seen.ports
    assert (seen.plain, seen.vxlan) == (0, 0)


def main() -> None:
    with temporary_lab(1, 3, with_registry=False, nat=2) as lab:
        pairs = deploy(lab)
        for pair in pairs:
            pair.wait_connected()
        status = lab.swarmctl("status", timeout=TIMEOUT)
        print(status)
        assert "wireguard-go" not in status
        assert not any(report["userspace"] for report in reports(lab).values())
        eventually(lambda: all(reports(lab)[host]["direct"] for host in ("w2", "w3")), timeout=TIMEOUT, period=2)
        print("Traffic passes, and the hosts behind NAT have a direct path")

        with undisturbed(lab, pairs) as ports:
            rotate(lab)
        assert ports == set(WIREGUARD_PORTS), ports
        print("A rotation lost nothing")

        with undisturbed(lab, pairs):
            for host in ("w1", "w2"):
                lab.kill_daemon(host)
                lab.start_daemon(host)
            rotate(lab)  # it ends only after the agents have adopted their devices
        print("Restarts of swarmd lost nothing")


if __name__ == "__main__":
    main()
