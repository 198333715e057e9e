"""The managers carry out the releases of a stack, and roll them back."""

from pathlib import Path

from tests.support.lab import isolate, temporary_lab
from tests.support.labs.projects import project
from tests.support.waiting import eventually

COMPOSE = """
x-app: &app {image: app, build: ., configs: [site], volumes: ['rows:/rows']}
services:
  migrate:
    <<: *app
    command: [/bin/busybox, sh, -c, '/bin/busybox cat /www/version >> /rows/log']
  web:
    <<: *app
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 300ms}, rollback_config: {monitor: 300ms}}
  worker:
    <<: *app
    entrypoint: [/bin/busybox, sh, -c, 'WORK']
    depends_on: [web]
    deploy: {update_config: {monitor: MONITOR}, rollback_config: {monitor: 300ms}}
configs: {site: {content: VERSION}}
volumes: {rows: }
"""


def test_a_stack_returns_to_the_release_that_served(tmp_path: Path) -> None:
    def deploy(version: str, *, works: bool = True) -> tuple[str, ...]:
        work, monitor = ("/bin/busybox sleep 1d", "300ms") if works else ("echo no module; exit 3", "1m")
        file = project(tmp_path, version) / "compose.yaml"
        file.write_text(COMPOSE.replace("VERSION", version).replace("WORK", work).replace("MONITOR", monitor))
        return "stack", "deploy", "-c", str(file), "shop"

    def seen() -> str:
        """The image, the config, and all migrations."""
        return lab.swarmctl("exec", "shop_web", "/bin/busybox", "cat", "/www/version", "/site", "/rows/log")

    def outcomes() -> list[str]:
        return lab.swarmctl("stack", "history", "--format", "{{.Outcome}}", "shop").splitlines()

    with temporary_lab(1, 0, with_registry=False) as lab:
        isolate(lab, "m1")
        lab.swarmctl(*deploy("A"), timeout=300)
        lab.swarmctl(*deploy("B"), "--detach", timeout=300)
        lab.kill_manager("m1")
        eventually(lambda: outcomes() == ["current", "served"], timeout=120)
        assert seen() == "BB" + "AB"

        failed = lab.run(*deploy("C", works=False), timeout=300)
        assert failed.returncode == 7 and "runs release 2 again" in failed.stderr, failed.stderr
        assert failed.stderr.count("| no module") == 1, failed.stderr
        lab.swarmctl("service", "rollback", "shop_web")
        assert seen() == "BB" + "ABC"

        lab.swarmctl("stack", "rollback", "--to", "1", "shop")
        assert seen() == "AA" + "ABC"
        assert outcomes() == ["current", "served", "rolled back", "served", "served"]
