"""The OOM scores of children. Only root may lower one, so these tests pretend that this process has a daemon's."""

import pytest
from swarm.host import oom
from swarm.host.process import run


async def test_a_command_starts_with_its_score() -> None:
    assert (await run([*oom.with_score(1000), "cat", "/proc/self/oom_score_adj"])).text == "1000\n"


@pytest.mark.parametrize(("own", "expected"), [(oom.DAEMON, [0]), (0, []), (300, [])])
async def test_a_helper_loses_the_protection_of_its_daemon(
    own: int, expected: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    scores: list[int] = []
    monkeypatch.setattr(oom, "own_score", lambda: own)
    monkeypatch.setattr(oom, "set_score", lambda _, score: scores.append(score))
    await run(["true"])
    assert scores == expected
