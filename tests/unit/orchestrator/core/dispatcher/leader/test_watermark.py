"""The index up to which all live nodes have programmed the endpoint table."""

from orchestrator.core.dispatcher.leader.watermark import SILENT_TICKS, STUCK_TICKS, AcknowledgementTable


def table(*node_ids: str) -> AcknowledgementTable:
    made = AcknowledgementTable()
    for node_id in node_ids:
        made.add_node(node_id, 10)
        made.record_acknowledgement(node_id, 10)
    return made


def test_without_nodes_the_store_is_the_measure() -> None:
    assert AcknowledgementTable().watermark(7) == 7


def test_the_slowest_node_that_a_change_concerns_holds_the_watermark() -> None:
    acks = table("n1", "n2", "n3")
    acks.require_acknowledgement(["n1", "n2"], 20)
    assert acks.watermark(20) == 19  # all held everything before
    acks.record_acknowledgement("n1", 20)
    assert acks.watermark(22) == 19
    acks.record_acknowledgement("n2", 20)
    assert acks.watermark(22) == 22  # n3 was not concerned, and nothing else is open


def test_a_node_that_acknowledges_a_later_index_holds_the_earlier_ones() -> None:
    acks = table("n1")
    acks.require_acknowledgement(["n1"], 20)
    acks.require_acknowledgement(["n1"], 21)
    acks.record_acknowledgement("n1", 25)
    assert acks.watermark(25) == 25


def test_a_node_behind_on_an_earlier_change_stays_behind() -> None:
    acks = table("n1")
    acks.require_acknowledgement(["n1"], 20)
    acks.require_acknowledgement(["n1"], 30)
    acks.record_acknowledgement("n1", 20)
    assert acks.watermark(30) == 20


def test_a_node_that_is_down_or_gone_is_not_waited_for() -> None:
    acks = table("n1", "n2")
    acks.require_acknowledgement(["n1", "n2"], 20)
    acks.record_acknowledgement("n1", 20)
    acks.remove_node("n2")
    assert acks.watermark(20) == 20


def test_a_node_that_a_new_leader_expects_holds_it_until_it_was_heard() -> None:
    acks = AcknowledgementTable()
    acks.add_node("n1", 10)
    assert acks.watermark(10) == 0
    acks.record_acknowledgement("n1", 10)
    assert acks.watermark(12) == 12


def test_the_watermark_never_goes_back() -> None:
    acks = table("n1")
    assert acks.watermark(15) == 15
    acks.add_node("n2", 15)
    assert acks.watermark(15) == 15


def test_strangers_are_ignored() -> None:
    acks = table("n1")
    acks.record_acknowledgement("nobody", 99)
    acks.require_acknowledgement(["nobody"], 99)
    assert acks.watermark(11) == 11
    assert not acks._pending


def test_a_batch_of_entries_holds_the_watermark_before_its_first() -> None:
    acks = AcknowledgementTable()
    acks.add_node("n1", 10)
    acks.record_acknowledgement("n1", 10)
    acks.require_acknowledgement(["n1"], 20, entries=3)
    assert acks.watermark(20) == 17


def test_the_watermark_waits_for_a_busy_node_and_not_for_a_silent_one() -> None:
    acks = table("heard", "probed", "dead")
    acks.require_acknowledgement(["dead"], 11)
    acks.require_acknowledgement(["heard"], 12)
    acks.require_acknowledgement(["probed"], 13)
    for tick in range(3 * SILENT_TICKS):
        assert acks.watermark(13) == (10 if tick < SILENT_TICKS else 11)
        acks.record_heartbeat("heard")
        acks.count_tick(alive=["probed"])
    acks.record_acknowledgement("heard", 12)
    assert acks.watermark(13) == 12
    acks.record_heartbeat("dead")  # it was only cut off
    acks.record_acknowledgement("probed", 13)
    assert acks.watermark(13) == 12


def test_a_node_that_is_stuck_holds_the_watermark_only_once() -> None:
    acks = table("n1")
    acks.require_acknowledgement(["n1"], 11)
    for _ in range(STUCK_TICKS):
        assert acks.watermark(11) == 10
        acks.record_acknowledgement("n1", 10)
        acks.count_tick(alive=["n1"])
    acks.require_acknowledgement(["n1"], 12)
    assert acks.watermark(12) == 12
    acks.record_acknowledgement("n1", 12)
    acks.require_acknowledgement(["n1"], 13)
    assert acks.watermark(13) == 12
