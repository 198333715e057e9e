"""`swarm unlock` waits until the manager serves."""

import io
from collections.abc import Callable
from typing import Any

import pytest
from swarm.basics.errors import ManagerLocked
from swarm.v1 import control_pb2 as control

from tests.support.cli.scripted import Result, Script


def test_the_lock_may_answer_once_more(
    script: Script, swarmctl: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    refusals = [ManagerLocked("locked")]

    def info(_: Any) -> control.GetInfoResponse:
        if refusals:
            raise refusals.pop()
        return control.GetInfoResponse()

    script.answers.update(Unlock=control.UnlockResponse(), GetInfo=info)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"key\n")))
    assert swarmctl("swarm", "unlock").code == 0
