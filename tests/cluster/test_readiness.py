"""Running is not ready: awaited ports, and checks in an image without curl."""

from __future__ import annotations

from tests.support.https.site import Site
from tests.support.lab import temporary_lab
from tests.support.waiting import eventually

SERVER = "/bin/sh", "-c", "echo $PORT >/up; sleep $WARM; exec httpd -f -p $PORT -h /"


def test_a_task_gets_traffic_only_while_it_is_ready() -> None:
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.import_busybox("server", "sh", "sleep", "httpd", "mv")
        site = Site("shop.test", lab.host("m1").address)
        options = "--name=shop", "--domain=name=shop.test,port=80", "--env=PORT=80", "--env=WARM=2", "--init"
        lab.swarmctl("service", "create", *options, "--update-monitor=1s", "server", *SERVER)
        eventually(lambda: site.request("/up").body == b"80\n")
        [first] = lab.running("shop")
        assert "start-first" in lab.swarmctl("service", "inspect", "--pretty", "shop")

        code, said = lab.refused("service", "update", "-q", "--env-add=PORT=127.0.0.1:80", "--start-timeout=3s", "shop")
        assert code == 7 and "rolled back" in said and "port 80 is closed" in said
        assert [task.id for task in lab.running("shop")] == [first.id]

        checks = "--health-url=tcp://localhost:81", "--ready-url=http://localhost:81/up", "--ready-interval=200ms"
        lab.swarmctl("service", "update", "--env-add=PORT=81", "--domain-add=name=shop.test,port=81", *checks, "shop")
        eventually(lambda: site.request("/up").body == b"81\n")
        [second] = lab.wait_running("shop", 1)

        lab.swarmctl("exec", second.id, "mv", "/up", "/down")
        eventually(lambda: "not ready: port 81: HTTP status 404" in lab.swarmctl("service", "ps", "--no-trunc", "shop"))
        eventually(lambda: site.request("/down").status == 503)
        lab.kill_daemon("m1")
        lab.start_daemon("m1")
        eventually(lambda: lab.run("exec", second.id, "mv", "/down", "/up").returncode == 0)
        eventually(lambda: site.request("/up").status == 200)
        assert [task.id for task in lab.running("shop")] == [second.id]
