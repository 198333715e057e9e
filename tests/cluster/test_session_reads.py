"""Real agents answer the commands that ask all nodes through their sessions, as they do in a large swarm."""

from collections.abc import Callable, Iterator

import pytest
from swarm.basics.names import AGENT_PORT

from orchestrator.core.dispatcher.reads.service import VARIABLE
from tests.support.lab import SWARMCTL, TestLab, temporary_lab
from tests.support.labs.hosts import drop_incoming
from tests.support.terminal import Terminal
from tests.support.waiting import eventually

HOSTS = ("m1", "m2", "w1")


@pytest.fixture
def large(provide_web_image: Callable[[TestLab], None], monkeypatch: pytest.MonkeyPatch) -> Iterator[TestLab]:
    """Each host runs a task of `web` with the volume `data`. w1 also has the container `alone` with the volume `own`."""
    monkeypatch.setenv(VARIABLE, "0")
    with temporary_lab(2, 1) as lab:
        provide_web_image(lab)
        say = ("sh", "-c", "echo hello; exec sleep 3600")
        options = ("--name=web", "--mode=global", "--mount=source=data,target=/data", "--stop-grace-period=1s")
        lab.swarmctl("service", "create", *options, "web", *say)
        lab.swarmctl("create", "--node", "w1", "--name", "alone", "--volume", "own:/data", "web")
        yield lab


def test_commands_need_no_connection_to_the_agents(large: TestLab) -> None:
    for host in HOSTS:
        drop_incoming(large, host, f"tcp dport {AGENT_PORT}")

    def answer(*words: str, node: str) -> list[str]:
        """Tried again, because a busy machine may make a session look silent."""

        def without_notes() -> str:
            done = large.run(*words, node=node)
            return "" if done.stderr else done.stdout

        return eventually(without_notes).splitlines()

    for manager in ("m1", "m2"):
        assert answer("service", "logs", "--raw", "--all", "web", node=manager) == 3 * ["hello"]
    assert answer("volume", "ls", "--quiet", node="m2") == ["data", "own"]
    assert answer("ps", "--all-nodes", "-a", "--format", "{{.Names}} {{.Node}}", node="m2") == ["alone w1"]
    assert len(answer("stats", "--no-stream", node="m2")) == 1 + 3
    assert len(answer("system", "df", node="m2")) > 3
    assert answer("volume", "rm", "--force", "unknown", node="m2") == ["unknown"]

    drop_incoming(large, "w1")  # nothing
    # The manager may still hold a connection that the agent has given up meanwhile. Its first use then fails.
    eventually(lambda: large.run("rm", "--node", "w1", "alone").returncode == 0)
    eventually(lambda: large.run("volume", "rm", "own").returncode == 0)
    assert answer("volume", "ls", "--quiet", node="m1") == ["data"]


def test_a_node_that_hangs_holds_up_no_list(large: TestLab) -> None:
    def start(*words: str) -> Terminal:
        return Terminal("/usr/bin/env", f"SWARM_LAB={large.name}", "TERM=xterm", "NO_COLOR=1", str(SWARMCTL), *words)

    def is_listed_while_paused() -> bool:
        """Not before the node has reported its new volume."""
        with large.paused("w1", manager=False):
            done = large.run("volume", "ls", "--format", "{{.Name}}: {{.Nodes}}")
        return not done.stderr and done.stdout.splitlines() == ["data: m1, m2, w1", "own: w1"]

    eventually(is_listed_while_paused)
    large.swarmctl("create", "--node", "m2", "--name", "early", "web")
    commands = {  # each with what comes before w1 answers, and what comes afterwards
        ("system", "df"): (b"m2", b"w1"),
        ("ps", "--all-nodes", "--all"): (b"early", b"alone"),
        ("stats", "--no-stream"): (b"m2", b"w1"),
        ("doctor",): (b"Waiting for ", b"on m1, m2, w1"),
        ("service", "logs", "web"): (b"@m2", b"@w1"),
        ("service", "logs", "--since", "1h", "web"): (b"@m2", b"@w1"),
        ("system", "prune", "--force"): (b"Waiting for ", b"Total reclaimed space"),
    }
    for words, (before, after) in commands.items():
        with large.paused("w1", manager=False):
            terminal = start(*words)
            terminal.until(before)
        terminal.until(after)
        assert terminal.exit_code() == 0 or words == ("doctor",), terminal.shown  # the lab's hosts have problems

    with large.paused("w1", manager=False):
        terminal = start("system", "df")
        terminal.until(b"Waiting for ")
        terminal.type(b"\x03")
        terminal.until(b"Interrupted while waiting for ")
    assert terminal.exit_code() == 130
