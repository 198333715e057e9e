"""A recovery that is practised beside production calls none of its providers, and revives no token."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

PORT = 8080
STACK = """
x-caller: &caller
  image: web
  environment: {{NODE: "{{{{.Node.Hostname}}}}", NAME: "{{{{.Service.Name}}}}"}}
  stop_grace_period: 0s
services:
  till:
    <<: *caller
    entrypoint: [sh, -c, "mkdir /notes; httpd -h /notes; while :; do {call} || echo failed >> /notes/calls; sleep 1; done"]
    ports: ["{port}:80"]
    volumes: ["orders:/orders"]
  on-host:
    <<: *caller
    entrypoint: [sh, -c, "while :; do {call}; sleep 1; done"]
    network_mode: host
volumes:
  orders:
    x-backups: {{to: "{target}", secret: vault}}
"""


@contextmanager
def provider(address: str) -> Iterator[tuple[int, set[str]]]:
    """Its port, and the paths that were requested."""
    paths: set[str] = set()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            paths.add(self.path)
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer((address, 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_port, paths
        finally:
            server.shutdown()


def test_its_tasks_call_the_provider_only_after_the_swarm_is_resumed(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    file, target, state = tmp_path / "compose.yaml", tmp_path / "vault", str(tmp_path / "state")
    target.mkdir()
    with temporary_lab(1, 0) as lab, provider(lab.layout.gateway) as (port, paths):

        def spare(*words: str) -> str:
            done = lab.run(*words, node="w1", timeout=180)
            assert done.returncode == 0, done
            return " ".join((done.stdout + done.stderr).split())

        def callers(node: str) -> set[str]:
            return {path.split("/")[2] for path in set(paths) if path.startswith(f"/{node}/")}

        provide_web_image(lab)
        call = rf"printf 'GET /%s/%s HTTP/1.0\\r\\n\\r\\n' $$NODE $$NAME | nc -w 2 {lab.layout.gateway} {port}"
        file.write_text(STACK.format(call=call, port=PORT, target=target))
        assert lab.run("secret", "create", "vault", "-", stdin="RESTIC_PASSWORD=x").returncode == 0
        lab.swarmctl("stack", "deploy", "-c", str(file), "shop", timeout=180)
        eventually(lambda: callers("m1") == {"shop_till", "shop_on-host"})
        lab.swarmctl("user", "token", "ci", "--admin")
        lab.swarmctl("stack", "backups", "--now", "shop", timeout=180)
        lab.swarmctl("swarm", "snapshot", "save", state)

        lab.add("w1", "--no-join")
        said = spare("swarm", "snapshot", "restore", "--advertise-addr", lab.host("w1").address, state)
        assert "reach nothing outside" in said and "swarmctl user token NAME" in said
        logins = "user", "sessions", "--quiet", "ci"
        assert lab.swarmctl(*logins) and not spare(*logins)
        assert "Not ready yet: shop_on-host." in spare("stack", "restore", "--yes", "shop")
        eventually(lambda: lab.get("w1", PORT, "/calls").count("failed") >= 3, timeout=60)
        status = " ".join(lab.run("status", node="w1").stdout.split())
        assert "reach nothing outside" in status and "through the host's network" in status
        assert not callers("w1")

        spare("swarm", "resume")
        eventually(lambda: "shop_till" in callers("w1"), timeout=60)
        eventually(lambda: "shop_on-host" in callers("w1"), timeout=60)
