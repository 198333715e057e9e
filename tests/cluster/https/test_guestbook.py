"""Runs the commands in the README of compose-examples/guestbook."""

import re
import shutil
from pathlib import Path

from tests.support.lab import TestLab
from tests.support.transcripts import in_lab
from tests.support.waiting import eventually


def test_a_visitor_signs_the_guestbook(lab: TestLab, examples: Path, forwarded_port: int, tmp_path: Path) -> None:
    directory = shutil.copytree(examples / "guestbook", tmp_path / "compose-examples/guestbook")
    *steps, sign = re.findall(r"^\$ (.*)", (directory / "README.md").read_text(), re.MULTILINE)
    shell = in_lab(lab.name, tmp_path)
    try:
        assert shell(" && ".join(steps)).returncode == 0
        eventually(lambda: "<p>Hello</p>" in shell(sign.replace(":8443", f":{forwarded_port}")).stdout)
    finally:
        lab.swarmctl("stack", "rm", "guestbook", timeout=180)
        lab.run("volume", "rm", "guestbook_data")
        lab.run("secret", "rm", "guestbook-password")
