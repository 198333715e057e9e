"""The operations that daemons of released versions start from the new files during an upgrade."""

from __future__ import annotations

import io
import json
import sys
import time
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded, InternalError, InvalidArgument, SwarmError, Unavailable
from swarm.host import apart, operations
from swarm.host.process import CommandFailed
from swarm.identity import keys
from swarm.v1 import types_pb2

from orchestrator.core.identity.authority import RootAuthority


async def call(operation: str, **values: object) -> operations.Values:
    return await operations.call("swarm.host.apart", operation, values)


@pytest.mark.slow
async def test_a_key_is_made_and_a_certificate_for_it_checked() -> None:
    made = await call("new-key", common_name="n1")
    authority = RootAuthority.create("c", time.time())
    chain = authority.issue_node(made["csr"].encode(), "n1", types_pb2.NODE_ROLE_WORKER, now=time.time())
    issued = {"certificate": chain.decode(), "ca": authority.certificate_pem.decode()}
    await call("check-issued", key=made["key"], **issued)
    with pytest.raises(InternalError, match="for another key"):
        await call("check-issued", key=keys.new_key_and_request("n1").key_pem.decode(), **issued)


async def test_errors_keep_their_kind_and_their_sentence() -> None:
    with pytest.raises(Unavailable, match=r"manager 127\.0\.0\.1:1 is not reachable"):
        await call("shown-chain", host="127.0.0.1", port=1)


async def test_what_can_be_no_hosts_name_is_refused() -> None:
    """`swarm join a..b` answered with the traceback of the program that looks at the manager."""
    with pytest.raises(InvalidArgument, match=r"'a\.\.b' is not the name or address of a host"):
        await call("shown-chain", host="a..b", port=1)


def test_only_the_operations_of_the_table_are_done() -> None:
    for operation in ("os.getpid", "", "builtins.eval", "__class__"):
        with pytest.raises(KeyError):
            operations.serve(apart.OPERATIONS, operation, io.BytesIO(b"{}"), io.BytesIO())


def test_what_travels_is_json() -> None:
    answers = io.BytesIO()
    operations.serve(apart.OPERATIONS, "new-key", io.BytesIO(b'{"common_name": "x"}'), answers)
    assert set(json.loads(answers.getvalue())) == {"key", "csr"}


@pytest.mark.parametrize(
    ("program", "raised"),
    [
        ("#!/bin/sh\nexit 3\n", CommandFailed),
        ("#!/bin/sh\necho nonsense\n", InternalError),
        ("#!/bin/sh\necho '[]'\n", InternalError),
        ("#!/bin/sh\nexec sleep 60\n", DeadlineExceeded),
    ],
)
async def test_a_process_that_fails_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str, raised: type[SwarmError]
) -> None:
    interpreter = tmp_path / "python"
    interpreter.write_text(program)
    interpreter.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(interpreter))
    timeout = 1.0 if raised is DeadlineExceeded else operations.TIMEOUT
    with pytest.raises(raised):
        await operations.call("swarm.host.apart", "new-key", {"common_name": "n1"}, timeout=timeout)
