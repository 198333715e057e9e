"""Running is not ready: awaited ports, and checks in an image without curl."""

import json
import sys
from pathlib import Path

from tests.support import grpc_health
from tests.support.https.lab import host_programs
from tests.support.https.site import Site
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

SERVER = "/bin/sh", "-c", "echo $PORT >/up; sleep $WARM; exec httpd -f -p $PORT -h /"


def test_a_task_gets_traffic_only_while_it_is_ready() -> None:
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.import_busybox("server", "sh", "sleep", "httpd", "mv")
        site = Site("shop.test", lab.host("m1").address)
        options = "--name=shop", "--domain=name=shop.test,port=80", "--env=PORT=80", "--env=WARM=2", "--init"
        lab.swarmctl("service", "create", *options, "--update-monitor=1s", "server", *SERVER)
        assert site.request("/up").body == b"80\n"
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


def test_a_grpc_server_is_ready_while_its_health_service_says_so(lab: TestLab) -> None:
    checks = "--health-url=grpc://localhost:50051", "--ready-url=grpc://localhost:50051/shop.Orders"
    options = "--name=orders", "--ready-interval=200ms", "--update-monitor=1s", "--stop-signal=SIGKILL"
    mounts = host_programs(sys.base_prefix, sys.prefix, grpc_health.__file__)
    lab.swarmctl("service", "create", *checks, *options, *mounts, "web", sys.executable, grpc_health.__file__, "50051")
    [task] = lab.running("orders")

    def is_refused() -> bool:
        return "port 50051: gRPC health status NOT_SERVING" in lab.swarmctl("service", "ps", "--no-trunc", "orders")

    lab.swarmctl("exec", task.id, "sh", "-c", "mkdir -p /tmp/down")
    eventually(is_refused)
    lab.swarmctl("exec", task.id, "rmdir", "/tmp/down")
    eventually(lambda: not is_refused())
    assert [each.id for each in lab.running("orders")] == [task.id]


def test_a_first_deployment_fails_if_its_routed_port_stays_closed(tmp_path: Path) -> None:
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.import_busybox("server", "sh", "sleep", "httpd")
        web = {"image": "server", "command": [word.replace("$", "$$") for word in SERVER], "x-start-timeout": "3s"}
        web |= {"init": True, "environment": {"PORT": 81, "WARM": 0}, "x-domains": ["shop.test,port=80"]}
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        plain = "--name=blog", "--domain=name=blog.test,port=80", "--env=PORT=81", "--env=WARM=0", "--start-timeout=3s"
        for name, command in {
            "shop_web": ("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop"),
            "blog": ("service", "create", *plain, "--init", "server", *SERVER),
        }.items():
            code, said = lab.refused(*command)
            assert code == 7 and "port 80 is closed (it listens only on port 81)" in said and "x-start-timeout" in said
            assert len(lab.running(name)) == len(lab.tasks(name)) == 1
        lab.swarmctl("service", "update", "--domain-add=name=blog.test,port=81", "blog")
        assert Site("blog.test", lab.host("m1").address).request("/up").body == b"81\n"


def test_a_release_that_answers_5xx_rolls_back_without_visitors(tmp_path: Path) -> None:
    """The new task is on a worker without a proxy, and the first old one is on another node."""
    page = "#!/bin/sh\\necho Status: $$STATUS; echo; echo $$STATUS\\n"
    server = (
        f"mkdir /cgi-bin; printf '{page}' >/cgi-bin/index.cgi; chmod +x /cgi-bin/*; sleep $$WARM; exec httpd -f -h /"
    )
    with temporary_lab(1, 1, with_registry=False) as lab:
        lab.import_busybox("server", "sh", "sleep", "httpd", "mkdir", "chmod", "printf")
        site = Site("shop.test", lab.host("m1").address)

        def deploy(status: int, role: str, order: str = "start-first", **keys: object) -> tuple[int, str]:
            common = {"image": "server", "init": True, "command": ["/bin/sh", "-c", server], "x-start-timeout": "10s"}
            update = {"monitor": "1s", "order": order, "failure_action": "rollback"}
            placed = {"placement": {"constraints": [f"node.role=={role}"]}, "update_config": update}
            web = {"x-domains": ["shop.test,port=80"], "environment": {"STATUS": status, "WARM": 0}, "deploy": placed}
            slow = {"ports": ["8080:80", "8443:443"], "environment": {"STATUS": 200, "WARM": 7}}
            services = {"web": common | web | keys, "slow": common | slow}
            (tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
            done = lab.run("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop", timeout=180)
            return done.returncode, done.stdout + done.stderr

        code, said = deploy(200, "manager")
        assert code == 0 and "Warning: when shop_slow.1 started: port 443 is closed" in said, said
        for order in ("start-first", "stop-first"):
            code, said = deploy(500, "worker", order)
            assert code == 7 and "answers shop.test/ with status 500" in said, said
            eventually(lambda: site.request("/").status == 200)
        assert deploy(404, "worker")[0] == 0
        assert deploy(500, "worker", **{"x-route-check": False})[0] == 0
        assert deploy(503, "manager")[0] == 0, "the old task fails too"
