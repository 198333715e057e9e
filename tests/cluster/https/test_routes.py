"""Routes as users write them, with real images, secrets and Docker's client."""

import base64
from pathlib import Path

from tests.support import docker26
from tests.support.https.secrets import USERS, certificate_pem
from tests.support.https.site import Site
from tests.support.lab import TestLab
from tests.support.waiting import eventually

STACK = """
version: "3.8"
services:
  web:
    image: web
    stop_grace_period: 0s
    deploy: {labels: {swarm.domain.own: "%s"}}
"""


def test_labels_secrets_and_the_port_of_the_image(lab: TestLab, tmp_path: Path) -> None:
    docker = docker26.Client(f"unix://{lab.host('m1').docker_socket}", tmp_path / "docker")
    pem = certificate_pem("own.test")
    site = Site("own.test", lab.host("m1").address, pem.partition(b"-----BEGIN EC")[0].decode())

    def deploy(label: str) -> None:
        (tmp_path / "stack.yaml").write_text(STACK % label)
        docker("stack", "deploy", "-c", tmp_path / "stack.yaml", "routed")

    def status(user: str) -> int:
        credentials = base64.b64encode(f"{user}:secret".encode()).decode()
        return site.request("/cgi-bin/whoami", headers={"Authorization": f"Basic {credentials}"}).status

    try:
        docker("secret", "create", "route-tls", "-", stdin=b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"))
        docker("secret", "create", "route-users", "-", stdin=USERS)
        deploy("own.test,certificate=route-tls,basic-auth=route-users")
        eventually(lambda: status("ann") == 200, timeout=60)
        assert status("bob") == 401
        (task,) = lab.running("routed_web")

        (tmp_path / "users").write_bytes(USERS.replace(b"ann", b"bob"))
        lab.swarmctl("secret", "update", "route-users", str(tmp_path / "users"))
        eventually(lambda: (status("ann"), status("bob")) == (401, 200))
        docker("service", "update", "-d", "--label-add", "swarm.domain=other.test", "routed_web")
        assert lab.swarmctl("route", "ls", "-q").split() == ["other.test", "own.test"]
        deploy("own.test")
        assert lab.swarmctl("route", "ls", "--format", "{{.Route}} {{.Target}}").split() == ["own.test", ":80"]
        assert [each.id for each in lab.running("routed_web")] == [task.id]

        (tmp_path / "Dockerfile").write_text("FROM web\nEXPOSE 81 82/udp\n")
        lab.swarmctl("image", "build", "--no-push", "-t", "two-ports", str(tmp_path), timeout=120)
        refusal = lab.refused("service", "update", "--no-resolve-image", "--image", "two-ports", "routed_web")[1]
        assert "exposes the ports 80, 81" in refusal
    finally:
        lab.remove_services()
        lab.run("secret", "rm", "route-tls", "route-users")
        lab.run("image", "rm", "two-ports")
