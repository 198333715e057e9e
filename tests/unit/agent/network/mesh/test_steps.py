"""When a node reports a step of a rotation as finished."""

import pytest
from swarm.network.mesh import MeshPhase

from agent.network.mesh.steps import CALL_TIMEOUT, DIRECT_TIMEOUT, MeshStepProgress

NOBODY = frozenset()


@pytest.mark.parametrize("phase", [MeshPhase.STEADY, MeshPhase.CREATE, MeshPhase.SWITCH])
def test_most_steps_wait_for_nothing(phase: MeshPhase) -> None:
    progress = MeshStepProgress(phase, since=0)
    assert not progress.needs_handshakes and progress.is_finished({0: frozenset({"n2"}), 1: NOBODY}, now=0)


@pytest.mark.parametrize(("awaited", "finished"), [(None, False), (frozenset({"n2"}), False), (NOBODY, True)])
def test_handshakes_are_awaited_however_long_they_take(awaited, finished: bool) -> None:
    assert MeshStepProgress(MeshPhase.LEARN, 0, awaited).is_finished({0: NOBODY, 1: NOBODY}, now=86400) is finished


def test_a_peer_that_does_not_begin_its_handshake_is_called() -> None:
    progress = MeshStepProgress(MeshPhase.LEARN, 100, frozenset({"n2"}))
    assert [progress.is_overdue(now + CALL_TIMEOUT) for now in (99, 100)] == [False, True]
    assert not MeshStepProgress(MeshPhase.LEARN, 100, NOBODY).is_overdue(86400)


def test_direct_paths_are_awaited_for_a_while() -> None:
    progress, both = MeshStepProgress(MeshPhase.LEARN, 100, NOBODY), frozenset({"n2", "n3"})
    assert progress.is_finished({0: both, 1: both}, now=100)
    lacking = {0: both, 1: frozenset({"n2"})}
    assert not progress.is_finished(lacking, now=99 + DIRECT_TIMEOUT)
    assert progress.is_finished(lacking, now=100 + DIRECT_TIMEOUT)
