"""A one-way release keeps snapshots of all volumes, restarts no database, and the advice of `status` returns to them."""

import json
import re
from pathlib import Path

from tests.support.lab import SWARMCTL, TestLab
from tests.support.waiting import eventually

FILE = """
x-release:
  checks: {{web: [sh, -c, 'test "$$(wget -qO- db:5432/schema)" = "$$VERSION"']}}
x-app: &app {{image: web, entrypoint: [sh, -c], stop_signal: KILL}}
services:
  db:
    <<: *app
    command: ["exec httpd -f -h /data -p 5432"]
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.role==manager]}}}}
  migrate:
    <<: *app
    command: ["echo {version} >/data/schema"]
    volumes: ["data:/data"]
    depends_on: [db]
  web:
    <<: *app
    command: ["echo $$VERSION >>/files/starts; exec httpd -f -h /files -p 80"]
    environment: {{VERSION: "{version}"}}
    volumes: ["files:/files"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{placement: {{constraints: [node.role==worker]}}}}
volumes: {{data: {{}}, files: {{}}}}
"""


def test_a_one_way_release_can_return_to_its_snapshots(lab: TestLab, tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"

    def deploy(version: int, *flags: str) -> str:
        file.write_text(FILE.format(version=version))
        done = lab.run("stack", "deploy", "-c", str(file), *flags, "final", timeout=300)
        assert done.returncode == 0, done
        return done.stdout + done.stderr

    def contents(volume: str, name: str) -> list[str]:
        return [
            text
            for host in lab.layout.hosts
            for path in host.state_directory.glob(f"volumes/{volume}/{name}")
            for text in path.read_text().split()
        ]

    deploy(1)
    database = lab.swarmctl("service", "ps", "-q", "final_db")
    said = deploy(2, "--rehearse", "--one-way")
    data, files = sorted(re.findall(r"final_\w+\.before-\S+", said))
    assert (contents(data, "schema"), contents(files, "starts")) == (["1"], ["1"])
    assert (contents("final_data", "schema"), contents("final_files", "starts")) == (["2"], ["1", "2"])
    assert lab.swarmctl("service", "ps", "-q", "final_db") == database

    def advice() -> str:
        found = json.loads(lab.run("status", "--format", "json").stdout)["findings"]
        return next((each["advice"] for each in found if data in each["advice"] and files in each["advice"]), "")

    commands = eventually(advice, timeout=60, period=1).partition("later writes: swarmctl ")[2]
    assert lab.run("stack", "rollback", "final").returncode == 10
    lab.shell(commands.replace("swarmctl ", f"{SWARMCTL} "))
    assert (contents("final_data", "schema"), contents("final_files", "starts")) == (["1"], ["1", "1"])
    eventually(lambda: "final-rehearsal" not in lab.swarmctl("stack", "ls"), timeout=90, period=1)
