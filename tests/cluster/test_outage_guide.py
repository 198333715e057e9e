"""The guide to outages shows what the commands really print, and its remedies work."""

from collections.abc import Callable
from pathlib import Path

from tests.support.lab import HEARTBEAT, TestLab, temporary_lab
from tests.support.transcripts import Page, in_lab
from tests.support.waiting import eventually

FILE = """
services:
  db:
    image: web
    volumes: ["data:/data"]
  web:
    image: web
    deploy: {replicas: 2}
volumes:
  data: {x-copies: 1}
"""
# It is in no release. Otherwise the finding would depend on how soon after the release it crashes.
MAILER = (
    *("--name=shop_mailer", "--network=shop_default", "--stop-signal=KILL", "--entrypoint=sh", "web", "-c"),
    "until wget -qO- db/refuse 2>/dev/null; do sleep 1; done; echo SMTPError: the login was refused; exit 1",
)


def test_the_guide_shows_the_real_output(provide_web_image: Callable[[TestLab], None], tmp_path: Path) -> None:
    def wait_for(words: str, *, without: str = "\0") -> None:
        def is_reported() -> bool:
            said = lab.run("status")
            text = " ".join((said.stdout + said.stderr).split())
            assert words in text and without not in text, text
            return True

        eventually(is_reported, timeout=180, period=1)

    (tmp_path / "compose.yaml").write_text(FILE)
    with temporary_lab(3, 0) as lab:
        provide_web_image(lab)
        page = Page("docs/guides/troubleshooting.md", in_lab(lab.name, tmp_path, SWARM_NODE="m1"))
        lab.swarmctl("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop", timeout=300)
        lab.swarmctl("service", "create", *MAILER)
        lab.swarmctl("exec", "shop_db", "touch", "/www/refuse")
        wait_for("keeps failing")
        page.example(1)
        page.example()
        lab.swarmctl("exec", "shop_db", "rm", "/www/refuse")
        page.example()
        lab.swarmctl("service", "rm", "shop_mailer")

        lab.lead("m1")
        if (first := lab.running("shop_db")[0].node) != "m3":
            lab.swarmctl("service", "move", "shop_db", "m3", timeout=180)
            lab.run("volume", "rm", "--node", first, "shop_data")
        lab.use_default_heartbeat()
        eventually(lambda: lab.json("volume", "inspect", "shop_data")[0]["copies"], timeout=120, period=1)
        lab.kill("m3")
        wait_for("waits for its data")
        lab.wait_running("shop_web", 2, timeout=120)
        wait_for("continues from", without="shop_web")
        page.example(1)
        page.example()
        lab.wait_running("shop_db", 1)
        lab.swarmctl("swarm", "update", "--dispatcher-heartbeat", HEARTBEAT)
        lab.add("w1")
        page.example()

        lab.kill("m2")
        lab.kill("w1")
        eventually(lambda: "1 of 3 managers reachable" in lab.run("node", "ls", node="m1").stderr, timeout=120)
        page.example(5)
        page.example()
        page.example()
        lab.swarmctl("service", "scale", "shop_web=3", timeout=180)
        assert page.is_done()
