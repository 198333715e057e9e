"""The page that the README leads to first shows what its commands really print."""

import os
import re
import shlex
import socket
import subprocess
from pathlib import Path

import pytest

from orchestrator.lab.layout import load
from tests import ROOT
from tests.support.lab import HEARTBEAT, SWARMCTL, TestLab, lab_name
from tests.support.manual import block_of
from tests.support.transcripts import Page, in_lab
from tests.support.waiting import eventually

PAGE = "docs/guides/lab.md"


def tour() -> list[tuple[str, list[str]]]:
    """The steps of the tour: (command, the output lines that the page shows)."""
    block = next(part for part in (ROOT / PAGE).read_text().split("```") if "$ swarmctl node ls" in part)
    steps: list[tuple[str, list[str]]] = []
    for line in block.strip().splitlines():
        if line.startswith("$ "):
            steps.append((line[2:], []))
        elif line.strip():
            steps[-1][1].append(line)
    return steps


def with_addresses_of(lab: TestLab, command: str) -> str:
    return command.replace("198.18.0.", lab.layout.subnet.network_address.exploded.removesuffix("0"))


@pytest.mark.essential
def test_every_step_of_the_tour_works_and_prints_what_the_readme_shows(lab: TestLab) -> None:
    steps = tour()
    assert len(steps) >= 5
    for command, shown in steps:
        words = shlex.split(with_addresses_of(lab, command))
        if words[0] == "curl":
            answer = eventually(lambda words=words: lab.fetch(words[-1]))
            labels = ("container", "client", "version")
            assert [word for word in answer.split() if word in labels] == [w for w in shown[0].split() if w in labels]
            continue
        environment = {**os.environ, "SWARM_LAB": lab.name, "COLUMNS": "250"}
        done = subprocess.run(
            [str(SWARMCTL), *words[1:]], capture_output=True, text=True, timeout=120, env=environment, check=False
        )
        assert done.returncode == 0, f"{command}: {done.stderr}"
        if shown and shown[0].isupper():
            assert done.stdout.split("\n")[0].split() == shown[0].split(), command
        else:
            assert bool(done.stdout.strip()) == bool(shown), command


def test_the_quickstart_and_the_exercises_do_what_the_page_says(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(block_of(f"{PAGE}#deploy-a-compose-file"))
    with lab_name() as name:
        page = Page(PAGE, in_lab(name, tmp_path))
        page.own = {"sudo swarmctl": f"sudo env SWARM_LAB={name} {SWARMCTL}"}
        page.own["swarmctl lab"] = "unshare --user swarmctl lab"  # not as root
        page.example(10)
        page.own = {"'default'": f"'{name}'", "/default/": f"/{name}/"}
        page.own |= {f"lab {verb}": f"lab {verb} --name {name}" for verb in ("kill", "down")}
        said = page.example()
        assert said.count("was answered by") == 3 and "./dev" not in said
        lab = TestLab(load(name))
        page.own |= {
            "198.18.0.": with_addresses_of(lab, "198.18.0."),
            "localhost:8443": re.findall(r"localhost:\d+", said)[-1],
        }
        lab.swarmctl("swarm", "update", "--dispatcher-heartbeat", HEARTBEAT)
        page.example()  # status
        page.example()  # a Compose file
        do_the_exercises(lab, page)
        page.example()
        assert page.is_done()


def do_the_exercises(lab: TestLab, page: Page) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    lab.swarmctl("lab", "forward", f"{port}:8080")

    def nodes() -> list[str]:
        return lab.swarmctl("node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}").splitlines()

    def has_recovered() -> bool:
        serves = all("container" in lab.fetch(f"http://127.0.0.1:{port}/cgi-bin/whoami") for _ in range(12))
        return serves and not re.search("Down|Unreachable", str(nodes()))

    def used() -> set[str]:
        return {task.node for task in lab.wait_running("web", 6)}

    page.example()
    eventually(lambda: "w3" in used())
    page.example()
    eventually(lambda: {"m2 Ready Leader", "m3 Ready Leader"} & set(nodes()))
    page.example()
    eventually(has_recovered)
    page.example()
    eventually(lambda: "m3" not in used())
    page.example()
    eventually(lambda: "no leader" in lab.run("status").stdout)
    page.example(5)
    page.example()
    eventually(has_recovered)
    page.example(7)
    eventually(has_recovered)
    page.example()
    eventually(lambda: lab.swarmctl("status"))
    page.example()
    eventually(lambda: "m3 Down Unreachable" in nodes())
    page.example()
    eventually(lambda: "w3 Ready Reachable" in nodes() and has_recovered())
    eventually(lambda: lab.swarmctl("status"))
