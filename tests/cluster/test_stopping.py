"""Which connections delay a task's stop signal."""

import socket
import time
from contextlib import closing

from agent.network.container.connections import IDLE_AFTER
from tests.support.https.site import Site
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

# It answers the first line and then stays silent. The answer to `slow` comes, and a stream ends, when the file /go exists.
SERVE = """read line; echo $line >/asked; hold() { until [ -e /go ]; do sleep 1; done; }; case $line in
    slow) hold; echo done;;
    GET*) printf 'HTTP/1.1 200 OK\\r\\nTransfer-Encoding: chunked\\r\\n\\r\\n1\\r\\nx\\r\\n'; hold; exit;;
    *) echo $line;;
esac; cat >/dev/null"""
SERVER = "server", "/bin/sh", "-c", 'trap exit TERM; nc -ll -p 80 -e /bin/sh -c "$SERVE" & wait'
CLIENT = "server", "/bin/sh", "-c", "for name in pooled slow; do { echo $name; sleep 600; } | nc $name 80 & done; wait"
SERVICES = {
    "pooled": (),
    "slow": (),
    "proxied": ("--domain=name=shop.test,port=80",),
    "published": ("--publish=8080:80",),
    "direct": ("--publish=mode=host,published=8081,target=80",),
}
SHOWN = "waiting up to 600 s for active connections to finish before it stops"


def create(lab: TestLab, name: str, role: str, *arguments: str) -> None:
    common = "--network=back", "--update-monitor=1ms", f"--constraint=node.role=={role}"
    lab.swarmctl("service", "create", "-q", f"--name={name}", *common, *arguments)


def wait_stopped(lab: TestLab, name: str) -> None:
    eventually(lambda: all(task.state != "running" for task in lab.tasks(name)))


def test_only_an_idle_connection_of_another_container_does_not_delay_the_signal() -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        lab.import_busybox("server", "sh", "sleep", "nc", "cat", "printf", "touch")
        lab.swarmctl("network", "create", "back")
        for name, flags in SERVICES.items():
            create(lab, name, "worker", "--stop-grace-period=10m", f"--env=SERVE={SERVE}", *flags, *SERVER)
        create(lab, "client", "manager", "--stop-grace-period=2s", *CLIENT)
        [slow], [streaming] = lab.running("slow"), lab.running("proxied")
        eventually(lambda: "pooled" in lab.swarmctl("service", "logs", "client"))
        eventually(lambda: lab.inside(slow.id, "cat", "/asked") == "slow\n")
        manager, worker = lab.host("m1").address, lab.host("w1").address
        with (
            closing(Site("shop.test", manager).connection()) as proxied,
            socket.create_connection((manager, 8080), 30) as published,
            socket.create_connection((worker, 8081), 30) as direct,
        ):
            proxied.request("GET", "/")
            with proxied.getresponse() as response:
                assert response.read(1) == b"x"
                for connection in (published, direct):
                    connection.sendall(b"hello\n")
                    assert connection.recv(10) == b"hello\n"
                idle_at = time.monotonic() + IDLE_AFTER
                lab.swarmctl("service", "scale", "--detach", *(f"{name}=0" for name in SERVICES))
                wait_stopped(lab, "pooled")
                time.sleep(max(0, idle_at - time.monotonic()) + 3)  # so the others had time to count as idle
                for name in SERVICES.keys() - {"pooled"}:
                    assert SHOWN in lab.swarmctl("service", "ps", "--no-trunc", "--format={{.Error}}", name), name
        for task in (slow, streaming):
            lab.inside(task.id, "touch", "/go")
        eventually(lambda: "done" in lab.swarmctl("service", "logs", "client"))
        for name in SERVICES:
            wait_stopped(lab, name)

        lab.swarmctl("service", "rm", *SERVICES, "client")
        assert lab.swarmctl("network", "rm", "back") == "back\n"
