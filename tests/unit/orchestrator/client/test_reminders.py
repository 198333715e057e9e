"""Long steps are repeated until the next one begins."""

import threading

from orchestrator.client.reminders import Reminders


def test_a_long_step_is_repeated() -> None:
    said: list[str] = []
    reminded = threading.Event()

    def say(line: str) -> None:
        said.append(line)
        if line.startswith("Still waiting"):
            reminded.set()

    with Reminders(say, period=0.01) as steps:
        steps.begin("Joining m2")
        assert reminded.wait(30)
    assert said[0] == "Joining m2"
    assert said[1].startswith("Still waiting after 0 s: Joining m2")


def test_a_quick_step_is_reported_once() -> None:
    said: list[str] = []
    with Reminders(said.append) as steps:
        steps.begin("Joining m2")
    assert said == ["Joining m2"]
