"""Frames and attributes, and how jobs keep to their namespace."""

import asyncio
import struct
import threading

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.v1 import types_pb2 as types

from agent.network.kernel.namespaces import NamespaceThreads
from agent.network.kernel.netlink import NLA_F_NESTED, attributes, nested, text, u32
from agent.network.wiring import wire
from tests.support.agents.network_views import BACKEND, overlay, realised, view


def test_attributes_are_padded_and_found_again() -> None:
    data = text(3, "eth0") + u32(4, 1450) + nested(18, text(1, "veth"))
    assert len(data) % 4 == 0
    found = attributes(data)
    assert found[3] == b"eth0\0" and found[4] == struct.pack("=I", 1450)
    assert attributes(found[18]) == {1: b"veth\0"}
    assert struct.unpack_from("=H", nested(18), 2)[0] == 18 | NLA_F_NESTED


def test_broken_attributes_end_the_list() -> None:
    assert attributes(u32(1, 5) + b"\x01\x00\x02\x00") == {1: struct.pack("=I", 5)}
    assert attributes(b"\x01") == {}


def test_a_network_that_is_not_there_and_an_address_that_is_none() -> None:
    seen = view(overlay(BACKEND))
    with pytest.raises(FailedPrecondition, match="network x is not set up"):
        wire("t", [types.NetworkAttachment(network_id="x", address="10.0.16.5/20")], realised(seen), hostname="h")
    with pytest.raises(InvalidArgument, match='"nonsense" is not an IPv4 address'):
        wire("t", [types.NetworkAttachment(network_id=BACKEND.id, address="nonsense")], realised(seen), hostname="h")


@pytest.mark.root
async def test_a_cancelled_caller_waits_for_its_job() -> None:
    threads = NamespaceThreads(1)
    started, finish, done = threading.Event(), threading.Event(), threading.Event()

    def job() -> None:
        started.set()
        finish.wait(10)
        done.set()

    caller = asyncio.create_task(threads.run(job))
    await asyncio.to_thread(started.wait, 10)
    caller.cancel()
    finish.set()
    with pytest.raises(asyncio.CancelledError):
        await caller
    assert done.is_set()
    threads.close()
