"""Guards at a real proxy."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.https.secrets import USERS, certificate_pem
from tests.support.https.site import Site
from tests.support.lab import TestLab
from tests.support.waiting import eventually

OPEN, GUARDED = "guards.test,certificate=tls", "guards.test/cgi-bin,basic-auth=staff"
WEB = {"image": "web", "stop_grace_period": "0s", "deploy": {"update_config": {"monitor": "1s"}}}


def test_a_path_stays_guarded_while_it_moves_and_after_its_service_is_gone(lab: TestLab, tmp_path: Path) -> None:
    pem = certificate_pem("guards.test")
    site = Site("guards.test", lab.host("m1").address, pem.partition(b"-----BEGIN EC")[0].decode())
    project, stop = tmp_path / "project", threading.Event()
    project.mkdir()
    (project / "tls").write_bytes(pem)
    (project / "staff").write_bytes(USERS)

    def deploy(**routes: list[str]) -> None:
        volumes = [f"{tmp_path}/missing/on/the/node:/data"]
        services = {name: {**WEB, "x-domains": each, "volumes": volumes} for name, each in routes.items()}
        secrets = {name: {"file": name} for name in ("tls", "staff")}
        (project / "compose.yaml").write_text(json.dumps({"services": services, "secrets": secrets}))
        lab.swarmctl("stack", "deploy", "--prune", "-c", str(project / "compose.yaml"), "guards", timeout=120)

    def statuses() -> set[int]:
        seen = set()
        while not stop.wait(0.01):
            seen.add(site.request("/cgi-bin/whoami").status)
        return seen

    try:
        deploy(web=[OPEN, GUARDED])
        eventually(lambda: site.request("/").status == 200, timeout=60)
        with ThreadPoolExecutor() as threads:
            visitor = threads.submit(statuses)
            try:
                deploy(web=[OPEN], admin=[GUARDED])
                deploy(web=[OPEN, GUARDED])
                deploy(web=[OPEN], admin=[GUARDED])
                deploy(web=[OPEN])
                lab.swarmctl("service", "update", "--quiet", "--env-add=VERSION=2", "guards_web")
            finally:
                stop.set()
        assert visitor.result() - {503} == {401}
        assert (site.request("/").status, site.request("/cgi-bin/whoami").status) == (200, 503)
    finally:
        lab.run("stack", "rm", "guards")
