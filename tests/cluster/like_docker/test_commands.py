"""`swarmctl` prints the fields and values that `docker` prints for the same swarm, except as the manual says."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

import pytest

from tests.support.docker26 import Client
from tests.support.lab import TestLab
from tests.support.like_docker.scene import CONTAINERS, IMAGE, TASKS, Scene, node_id
from tests.support.like_docker.two_clients import Clients, Difference

MANUAL = Path(__file__).parents[3] / "docs/reference/docker.md"
ID, NAME = "{{.ID}}", "{{.Name}}"
# The arguments of each list, and the template that tells its rows apart.
LISTS = {
    "node ls": ("", ID),
    "node ps": ("m1 w1", ID),
    "service ls": ("", ID),
    "service ps": (" ".join(TASKS), ID),
    "stack ls": ("", NAME),
    "stack ps": ("shop", ID),
    "stack services": ("shop", ID),
    "network ls": ("", ID),
    "secret ls": ("", NAME),
    "config ls": ("", NAME),
    "volume ls": ("", NAME),
    "image ls": ("", ID),
    "ps": ("--all", ID),
    "stats": ("--no-stream attached", NAME),
    "system df": ("", "{{.Type}}"),
}
WITH_NO_TRUNC = ("service ps", "network ls", "image ls", "ps")
KINDS = ("node", "service", "network", "secret", "config", "volume", "image")


def clients_of(docker: Client, lab: TestLab, host: str) -> Clients:
    def run_docker(words: Sequence[str]) -> str | None:
        done = docker.run(*words)
        return None if done.returncode else done.stdout.decode()

    def run_swarmctl(words: Sequence[str]) -> str | None:
        only_here = [host] if words[0] == "system" else []  # `system df` shows all nodes
        done = lab.run(*words, *only_here, node=host)
        assert "Traceback" not in done.stderr and "unexpectedly" not in done.stderr, done.stderr
        return None if done.returncode else done.stdout

    return Clients(run_docker, run_swarmctl)


@pytest.fixture
def clients(scene: Scene, scene_lab: TestLab) -> Clients:
    return clients_of(scene.manager, scene_lab, "m1")


def in_manual(command: str) -> set[str]:
    """The fields that the manual's table names for the command."""
    section = MANUAL.read_text().partition("### Formats\n")[2].partition("\n#")[0]
    rows = [line.split("|")[1:3] for line in section.splitlines() if line.startswith("| `")]
    assert rows
    return {field.strip(" `") for commands, fields in rows if f"`{command}`" in commands for field in fields.split(",")}


def check(command: str, differences: Iterable[Difference]) -> None:
    """The manual has all these differences, and no others. A field there stands for the fields within it too."""
    found, known = sorted(set(differences)), in_manual(command)

    def covers(field: str, each: Difference) -> bool:
        return f"{each.field}.".startswith(f"{field}.")

    new = {each.field: each.detail for each in found if not any(covers(field, each) for field in known)}
    assert not new, "\n".join(f"{field}: {detail}" for field, detail in new.items())
    assert not [field for field in known if not any(covers(field, each) for each in found)], "the manual is outdated"


@pytest.mark.parametrize("command", LISTS)
def test_lists(clients: Clients, command: str) -> None:
    arguments, key = LISTS[command]
    words = f"{command} {arguments}".split()
    found = [*clients.compare_list(words, key), *clients.compare_columns(words)]
    if command in WITH_NO_TRUNC:
        found += clients.compare_list([*words, "--no-trunc"], key)
    check(command, found)


@pytest.mark.parametrize("kind", KINDS)
def test_inspect_of_each_kind(clients: Clients, scene: Scene, kind: str) -> None:
    names = scene.manager(kind, "ls", "--quiet").split()
    assert names
    check(f"{kind} inspect", (each for name in names for each in clients.compare_object([kind, "inspect", name])))


def test_inspect_finds_containers_tasks_and_all_other_kinds(clients: Clients, scene: Scene) -> None:
    lines = scene.manager("service", "ps", "--format", "{{.ID}} {{.Name}} {{.CurrentState}}", *TASKS).splitlines()
    tasks = {(name.partition(".")[0], state): task for task, name, state, *_ in map(str.split, lines)}.values()
    of_task = scene.manager("ps", "--quiet", "--filter", "name=web.1")
    others = (IMAGE, "unused", "spare", "plain", node_id(scene.worker), "password")
    names = (*CONTAINERS, of_task, *tasks, *others)
    check("inspect", (each for name in names for each in clients.compare_object(["inspect", name])))


@pytest.mark.parametrize("command", ["info", "version"])
def test_hosts(clients: Clients, scene: Scene, scene_lab: TestLab, command: str) -> None:
    hosts = clients, clients_of(scene.worker, scene_lab, "w1")
    check(command, (each for host in hosts for each in host.compare_object([command])))


@pytest.mark.parametrize("host", ["m1", "w1"])
def test_the_text_of_info_has_dockers_lines_about_membership(scene: Scene, scene_lab: TestLab, host: str) -> None:
    def lines(text: str) -> set[str]:
        pattern = r"(Swarm|NodeID|Is Manager|ClusterID|Managers|Nodes|Node Address): \S+|Manager Addresses:|\S+:2377"
        return {line.strip() for line in text.splitlines() if re.fullmatch(pattern, line.strip())}

    docker = scene.manager if host == "m1" else scene.worker
    ours = scene_lab.swarmctl("info", node=host)
    assert lines(ours) == lines(docker("info")) > {"Swarm: active"}
    assert ours.startswith(f"Node: {host} (")


def test_events(clients: Clients, scene: Scene) -> None:
    words = ["events", "--since", scene.since, "--until", scene.until, "--format"]
    form = "{{.Scope}} {{.TimeNano}} {{.Time}} {{.Type}} {{.Action}} {{.Actor.ID}} {{json .Actor.Attributes}}"
    theirs, ours = ((run([*words, form]) or "").splitlines() for run in (clients.docker, clients.swarmctl))
    assert sorted(ours) == sorted(line for line in theirs if line.startswith("swarm ")) != []
