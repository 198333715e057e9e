"""A stack follows a tag in a real registry."""

from tests.support.labs.signing_host import APP, OFFLINE, Host, host
from tests.support.waiting import eventually

__all__ = ["host"]

LONG = 180.0  # seconds
COMPOSE = f"""
x-common: &common
  image: {APP}:1
  command: [/bin/sleep, 1d]
  stop_signal: SIGKILL
  secrets: [key]
  deploy: {{update_config: {{monitor: 300ms}}, rollback_config: {{monitor: 300ms}}}}
services:
  db: *common
  web: {{<<: *common, depends_on: [db]}}
secrets: {{key: {{content: sesame}}}}
"""


def test_a_new_image_is_released_and_a_bad_one_is_never_retried(host: Host, thorough: bool) -> None:
    lab = host.lab

    def push(*programs: str) -> None:
        lab.import_busybox(f"{APP}:1", *programs)
        lab.swarmctl("image", "push", f"{APP}:1")

    def wait_for(*outcomes: str) -> None:
        history = ("stack", "history", "--format", "{{.Outcome}}", "shop")
        eventually(lambda: tuple(lab.swarmctl(*history).splitlines()) == outcomes, timeout=LONG)

    def status() -> str:
        return " ".join(lab.run("status").stdout.split())

    push("sleep")
    (file := host.directory / "shop.yaml").write_text(COMPOSE)
    lab.swarmctl("stack", "deploy", "-c", str(file), "shop")
    database = lab.running("shop_db")
    push("sleep", "cat")
    assert "is available" in lab.swarmctl("stack", "follow-images", "shop")
    eventually(lambda: f"can update {APP}:1" in status())
    lab.swarmctl("stack", "follow-images", "--release", "--service=web", "--min-age=3s", "--interval=5s", "shop")
    wait_for("current", "served")
    assert lab.swarmctl("exec", "shop_web", "/bin/cat", "/run/secrets/key") == "sesame"
    assert "images:shop" in lab.swarmctl("stack", "history", "shop")

    lab.swarmctl("stack", "follow-images", "--release", "--service=web", "shop")
    push("cat")
    lab.swarmctl("source", "sync", "shop")
    wait_for("current", "rolled back", "served", "served")
    assert "is not retried" in lab.swarmctl("source", "sync", "shop")
    if thorough:
        host.shell(f"cosign generate-key-pair && swarmctl trust add --key cosign.pub {APP}")
        push("sleep", "true")
        assert "is not signed" in lab.swarmctl("source", "sync", "shop")
        host.shell(f"cosign sign --key cosign.key {OFFLINE} {APP}:1")
        lab.swarmctl("source", "sync", "shop")
        wait_for("current", "served", "rolled back", "served", "served")

    tasks = lab.running("shop_web")
    host.registry.kill()
    assert "cannot be looked up" in lab.swarmctl("source", "sync", "shop")
    eventually(lambda: f"cannot look up {APP}:1" in status())
    assert (lab.running("shop_web"), lab.running("shop_db")) == (tasks, database)
