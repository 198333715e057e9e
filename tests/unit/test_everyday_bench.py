"""The benchmark of everyday operations: which commands it covers, and how it judges runs."""

from pathlib import Path

import pytest

from tests.bench.everyday.inputs import Inputs
from tests.bench.everyday.rows import GROWTH, Result, Row, Run, Turn, alternate
from tests.bench.everyday.sides import Client, Host, Side
from tests.bench.everyday.table import GROUPS, LEFT_OUT, report
from tests.bench.subject import Missed
from tests.support import docker26

# Short forms, unless they are the same word below `container` or `image`.
SHORT = {
    "ps": "container ls",
    "images": "image ls",
    "rmi": "image rm",
    "info": "system info",
    "events": "system events",
}


def commands(docker: docker26.Client, *group: str) -> list[str]:
    """The subcommands in the client's help."""
    found, is_listing = [], False
    for line in docker(*group, "--help").splitlines():
        if not line.startswith(" "):
            is_listing = line.endswith("Commands:")
        elif is_listing and not line.split()[0].endswith("*"):  # a star marks a plugin
            found.append(line.split()[0])
    return found


@pytest.mark.slow
def test_each_command_of_dockers_client_is_timed_or_left_out_with_a_reason(tmp_path: Path) -> None:
    docker = docker26.Client(f"unix://{tmp_path}/no.sock", tmp_path)
    groups = {word: commands(docker, word) for word in commands(docker)}
    nested = {f"{group} {word}" for group, words in groups.items() for word in words}

    def in_full(verb: str) -> str:
        return SHORT.get(verb) or next((one for one in (f"container {verb}", f"image {verb}") if one in nested), verb)

    offered = nested | {in_full(word) for word, words in groups.items() if not words}
    steps = [step for group in GROUPS.values() for step in group(Inputs(tmp_path))]
    timed = {in_full(step.verb) for step in steps if isinstance(step, Row)}
    excused = {name for names in LEFT_OUT.values() for name in names}
    assert {one for one in offered - timed if not {one, one.split()[0]} & excused} == set()
    assert excused <= (offered | set(groups)) - timed


def side(name: str) -> Side:
    return Side(name, (Host("", Path(), Client("false", {})),), Path(), ())


def test_the_sides_alternate_and_a_failure_or_other_work_counts() -> None:
    order = []

    def measure(turn: Turn) -> Run:
        order.append(turn.side.name)
        if (turn.side.name, turn.number) == ("ours", 1):
            raise Missed("it broke")
        return Run(1, 1, turn.side.name if turn.number == 2 else "same")

    result = alternate(Result("row"), side("ours"), side("docker"), range(3), measure)
    assert order == ["ours", "docker", "docker", "ours", "ours", "docker"]
    assert result.failures == ["ours: it broke", "the work differs: {'ours': 'ours', 'docker': 'docker'}"]


def test_the_worst_row_comes_first_and_a_missed_aim_is_bold() -> None:
    slow, quick = [Run(2, 0.5, None)], [Run(1, 0.1, None)]
    results = [
        Result("ahead", ours=quick, theirs=slow),
        Result("grows", GROWTH, 2, slow, quick),
        Result("behind", ours=slow, theirs=quick),
        Result("broken", ours=quick, theirs=slow, failures=["ours: it\nbroke"]),
    ]
    assert [line for line in report(results).splitlines() if " s |" in line] == [
        "| broken | 1.00 s | 2.00 s | 100 ms | 500 ms | **1 failed:** ours: it broke | 1 |",
        "| behind | 2.00 s | 1.00 s | 500 ms | 100 ms | **0.50** | 1 |",
        "| ahead | 1.00 s | 2.00 s | 100 ms | 500 ms | 2.00 | 1 |",
        "| grows | 2.00 s | 1.00 s | 500 ms | 100 ms | **5.00** | 2 |",
    ]
