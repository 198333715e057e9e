"""Runs the commands of docs/guides/tutorial.md, with the changes that it names for a lab."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests import ROOT
from tests.support.lab import SWARMCTL, TestLab

TUTORIAL = (ROOT / "docs/guides/tutorial.md").read_text().partition("## 2.")[2]
QUICK = "services: {web: &quick {deploy: {update_config: {monitor: 500ms}}}, db: *quick}"


def test_the_tutorial_can_be_followed(lab: TestLab, examples: Path, forwarded_port: int, tmp_path: Path) -> None:
    directory = shutil.copytree(examples / "guestbook", tmp_path / "compose-examples/guestbook")
    blocks = re.findall(r"^```(\w*)\n(.*?)^```", TUTORIAL, re.MULTILINE | re.DOTALL)
    (directory / "vault.txt").write_text(next(text for language, text in blocks if language))
    (directory / "quick.yaml").write_text(QUICK)
    (tmp_path / "backups").mkdir()
    script = "".join(text for language, text in blocks if not language)
    for old, new in {
        "guestbook.example.com": "guestbook.localhost",
        "curl ": "curl -sSf --noproxy '*' --insecure ",
        "https://$DOMAIN/": f"https://$DOMAIN:{forwarded_port}/",
        "s3:https://s3.example.com/your-bucket": str(tmp_path / "backups"),
        "ssh root@a ": "",
        "guestbook_db b": "guestbook_db w2",
        "swarmctl status": "swarmctl status || true",  # earlier tests kill hosts, and the swarm remembers that
    }.items():
        assert old in script
        script = script.replace(old, new)
    path = f"{SWARMCTL.parent}:{os.environ['PATH']}"
    files = "compose.yaml:lab.yaml:quick.yaml"
    environment = {**os.environ, "SWARM_LAB": lab.name, "PATH": path, "COMPOSE_FILE": files}
    try:
        done = subprocess.run(
            ["sh", "-exc", script],
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
    finally:
        lab.swarmctl("swarm", "update", "--backup-to", "none")
        lab.swarmctl("stack", "rm", "guestbook", timeout=180)
        lab.run("volume", "rm", "guestbook_data")
        lab.run("secret", "rm", "guestbook-password", "vault")
    assert done.returncode == 0, done.stdout + done.stderr
    pages = [re.findall("<(?:h1|p)>([^<]*)", page) for page in done.stdout.split("<!DOCTYPE")[1:]]
    changed = ["Our guestbook", "Hello"]
    assert pages == [["Guestbook", "Hello"], changed, ["Our guestbook", "Mistake", "Hello"], changed, changed]
