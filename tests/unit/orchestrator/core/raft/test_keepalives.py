"""A member that is held by its disk keeps saying that it is there, for a while."""

import queue

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft.keepalives import MAX_KEEPALIVE_SECONDS, KeepaliveSender
from tests.support.clock import ManualClock
from tests.support.waiting import TIMEOUT, eventually


def test_its_thread_sleeps_between_two_syncs_and_keeps_sending_during_each() -> None:
    clock, sent = ManualClock(), {peer: queue.SimpleQueue() for peer in "bc"}
    sender = KeepaliveSender(lambda peer, message: sent[peer].put(message), 0.001, clock.monotonic)
    sender.start()
    for peer, messages in sent.items():
        sender.disk_sync_started([peer], pb.RaftMessage())
        clock.advance(1)
        for _ in range(3):
            messages.get(timeout=TIMEOUT)
        sender.disk_sync_ended()
        eventually(lambda: not sender._has_work.is_set())
    sender.stop()
    eventually(lambda: not sender._thread.is_alive())


def test_it_speaks_only_while_the_disk_holds_the_member_for_long() -> None:
    clock, sent = ManualClock(), []

    def transmit(peer: str, message: pb.RaftMessage) -> bool:
        sent.append((peer, message.append_entries.term, message.append_entries.presence_only))
        return True

    message = pb.RaftMessage(append_entries=pb.AppendEntries(term=7, presence_only=True))
    sender = KeepaliveSender(transmit, 0.05, clock.monotonic)
    sender.send_keepalives_if_sync_is_slow()
    sender.disk_sync_started(["b", "c"], message)
    sender.send_keepalives_if_sync_is_slow()
    assert sent == []
    clock.advance(0.06)
    sender.send_keepalives_if_sync_is_slow()
    assert sent == [("b", 7, True), ("c", 7, True)]
    clock.advance(MAX_KEEPALIVE_SECONDS)
    sender.send_keepalives_if_sync_is_slow()
    assert len(sent) == 2  # a disk that hangs for good costs the leadership
    sender.disk_sync_ended()
    sender.disk_sync_started(["b"], message)
    sender.disk_sync_ended()
    clock.advance(0.06)
    sender.send_keepalives_if_sync_is_slow()
    assert len(sent) == 2
