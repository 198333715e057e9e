"""Deploys a stack from a Compose file, changes it and removes it."""

import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.support.lab import SWARMCTL, TestLab
from tests.support.waiting import eventually

HELLO = str(Path(__file__).parents[2] / "compose-examples/hello/compose.yaml")


@pytest.mark.essential
def test_a_stack_is_deployed_changed_and_removed(lab: TestLab, tmp_path: Path) -> None:
    quick, newer = tmp_path / "quick.yaml", tmp_path / "newer.yaml"
    monitor = "{deploy: {update_config: {monitor: 300ms}}}"
    quick.write_text(f"services: {{web: {monitor}, visitor: {monitor}}}")
    newer.write_text("configs: {greeting: {content: Ahoy}}")
    deploy = ("stack", "deploy", "--quiet", "-c", HELLO, "-c", str(quick))
    try:
        lab.swarmctl(*deploy, "--detach", "hello")
        lab.swarmctl("stack", "rm", "hello")  # the names must be free again at once
        first = lab.swarmctl(*deploy, "hello")
        assert "Creating service hello_web" in first and "Creating network hello_default" in first
        before = {task.id for name in ("hello_web", "hello_visitor") for task in lab.running(name)}
        assert len(before) == 3
        eventually(lambda: "Hello from the swarm" in lab.swarmctl("service", "logs", "hello_visitor"))

        again = lab.swarmctl(*deploy, "hello")
        assert again.splitlines() == ["Service hello_web is up to date", "Service hello_visitor is up to date"]
        assert {task.id for name in ("hello_web", "hello_visitor") for task in lab.running(name)} == before
        assert lab.swarmctl("stack", "ls").split() == ["NAME", "SERVICES", "hello", "2"]

        changed = lab.swarmctl(*deploy, "-c", str(newer), "hello")
        assert "Updating config hello_greeting" in changed and "Updating service hello_web" in changed
        task = lab.running("hello_web")[0]
        assert lab.inside(task.id, "cat", "/www/hello.txt") == "Ahoy"
    finally:
        lab.swarmctl("stack", "rm", "hello")
    for kind in ("service", "network", "config"):
        assert "hello" not in lab.swarmctl(kind, "ls")


def test_one_deployment_renames_a_network_and_exchanges_ports(lab: TestLab, tmp_path: Path) -> None:
    def deploy(network: str, first: int, second: int) -> None:
        common = f"image: web, networks: [{network}], stop_grace_period: 1s"
        monitor = "update_config: {monitor: 300ms, parallelism: 0}"
        (tmp_path / "compose.yaml").write_text(
            f"services:\n  one: {{{common}, ports: ['{first}:80'], deploy: {{{monitor}}}}}\n"
            f"  all: {{{common}, ports: ['{second}:80'], deploy: {{{monitor}, mode: global}}}}\n"
            f"networks: {{{network}: {{ipam: {{config: [{{subnet: 10.198.98.0/24}}]}}}}}}"
        )
        lab.swarmctl("stack", "deploy", "--quiet", "--prune", "-c", str(tmp_path / "compose.yaml"), "turn")

    try:
        deploy("front", 29898, 29899)
        count = len(lab.running("turn_all"))
        deploy("edge", 29899, 29898)
        assert (len(lab.running("turn_one")), len(lab.running("turn_all"))) == (1, count)
        networks = lab.swarmctl("network", "ls")
        assert "turn_edge" in networks and "turn_front" not in networks
        assert "29899->80" in lab.swarmctl("service", "ls", "--filter", "name=turn_one")
    finally:
        lab.swarmctl("stack", "rm", "turn")


def test_two_stacks_on_one_network_build_their_images_and_find_their_own_services(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "name").write_text("built")
    (tmp_path / "compose.yaml").write_text(
        """
        services:
          db:
            build: {dockerfile_inline: "FROM web\\nCOPY name /www/name"}
            hostname: $COMPOSE_PROJECT_NAME
            networks: [hub]
            deploy: {mode: global}  # so every node must be able to pull the image
          client: {image: web, networks: [hub]}
        networks: {hub: {external: true}}
        """
    )
    lab.swarmctl("network", "create", "hub")
    try:
        deploy = ("stack", "deploy", "--detach", "--quiet", "-c", str(tmp_path / "compose.yaml"))
        lab.swarmctl(*deploy, "one", timeout=300)
        away = lab.outside(tmp_path / "ci", "m2", "m3")  # as docs/guides/users.md says
        done = subprocess.run([SWARMCTL, *deploy, "two"], env=away, capture_output=True, timeout=300, check=False)
        assert done.returncode == 0, done.stderr.decode()
        for stack in ("one", "two"):
            lab.wait_running(f"{stack}_db", len(lab.layout.hosts), timeout=120)  # every node pulls the image first
            (client,) = lab.wait_running(f"{stack}_client", 1)
            assert eventually(lambda client=client: lab.inside(client.id, "wget", "-qO-", "http://db/name")) == "built"
            ask = (client.id, "wget", "-qO-", "http://db/cgi-bin/whoami")
            # A task runs a little before its server listens, so the first requests may be refused.
            answers = eventually(lambda ask=ask: {lab.inside(*ask).split()[1] for _ in range(4)})
            assert answers == {stack}
            # httpd's scripts log to stderr, and so does the command.
            eventually(lambda stack=stack: "GET /cgi-bin/whoami" in lab.run("stack", "logs", stack).stderr)
    finally:
        lab.swarmctl("stack", "rm", "one", "two")


def test_files_of_the_project_reach_the_nodes(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "scripts/inner").mkdir(parents=True)
    (tmp_path / "page.html").write_text("old")
    (tmp_path / "scripts/inner/empty").touch()
    (tmp_path / "scripts/hello").write_text("#!/bin/sh\necho hello\n")
    (tmp_path / "scripts/hello").chmod(0o755)
    (tmp_path / "compose.yaml").write_text(
        """
        services:
          web:
            image: web
            volumes: ['./page.html:/www/page.html:ro', './scripts:/scripts', './data:/data']
            deploy: {update_config: {monitor: 300ms}}
        """
    )
    deploy = ("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"), "site")
    try:
        lab.swarmctl(*deploy)
        (task,) = lab.running("site_web")
        assert lab.inside(task.id, "cat", "/www/page.html") == "old"
        assert lab.inside(task.id, "/scripts/hello") == "hello\n"
        assert lab.inside(task.id, "find", "/scripts", "-type", "f", "-size", "0") == "/scripts/inner/empty\n"
        lab.inside(task.id, "touch", "/data/written")
        for path in ("/scripts/new", "/scripts/hello", "/www/page.html"):
            assert "Read-only file system" in lab.run("exec", task.id, "sh", "-c", f": > {path}").stderr

        (tmp_path / "page.html").write_text("new")
        assert "Updating service site_web" in lab.swarmctl(*deploy)
        (task,) = lab.running("site_web")
        assert lab.inside(task.id, "cat", "/www/page.html") == "new"
        assert lab.inside(task.id, "ls", "/data") == "written\n"
    finally:
        lab.swarmctl("stack", "rm", "site")


def test_services_that_work_together_on_one_machine_do_so_on_a_swarm(lab: TestLab, tmp_path: Path) -> None:
    """The application writes into a volume that the web server reads, after a job has prepared it."""
    (tmp_path / "pages").mkdir()
    (tmp_path / "pages/index.html").write_text("from the project")
    (tmp_path / "compose.yaml").write_text(
        """
        services:
          prepare:
            image: web
            command: sh -c 'echo prepared > /shared/page'
            volumes: ['shared:/shared']
          web:
            image: web
            volumes: ['./pages:/www', 'shared:/www/shared']
            healthcheck: {test: [CMD, wget, -qO-, 'http://127.0.0.1/shared/page'], interval: 200ms}
            depends_on: {prepare: {condition: service_completed_successfully}}
          client:
            image: web
            volumes: ['shared:/shared']
            links: ['web:site']
            depends_on: {web: {condition: service_healthy}}
        volumes: {shared: }
        """
    )
    try:
        lab.swarmctl("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"), "shop")
        (web,), (client,) = lab.running("shop_web"), lab.running("shop_client")
        assert web.node == client.node
        assert lab.inside(client.id, "wget", "-qO-", "http://site/") == "from the project"
        lab.inside(client.id, "sh", "-c", "echo written > /shared/page")
        assert lab.inside(client.id, "wget", "-qO-", "http://site/shared/page") == "written\n"
    finally:
        lab.swarmctl("stack", "rm", "shop")


def test_a_service_with_dots_in_its_key_resolves_by_that_key(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(
        """
        services:
          db.main: {image: web, hostname: $COMPOSE_PROJECT_NAME, networks: [hub]}
          client: {image: web, networks: [hub], depends_on: [db.main], links: ["db.main:sql"]}
        networks: {hub: {external: true}}
        """
    )
    lab.swarmctl("network", "create", "hub")
    try:
        for stack in ("one", "two"):
            lab.swarmctl("stack", "deploy", "--detach", "-c", str(tmp_path / "compose.yaml"), stack)
        (client,), _ = lab.wait_running("one_client", 1), lab.wait_running("two_client", 1)
        own, other = (set(eventually(partial(lab.resolve, client.id, name))) for name in ("one_db-main", "two_db-main"))
        assert set(lab.resolve(client.id, "db.main")) == own and set(lab.resolve(client.id, "sql")) == own | other
        whoami = eventually(lambda: lab.inside(client.id, "wget", "-qO-", "http://db.main/cgi-bin/whoami"))
        assert whoami.split()[1] == "one"
    finally:
        lab.swarmctl("stack", "rm", "one", "two")
