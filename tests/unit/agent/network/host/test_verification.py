"""Compares listings of nftables."""

from agent.network.host.verification import _parts

EMPTY = "\tset callers {\n\t\ttype ipv4_addr\n\t\tsize 65535\n\t\tflags dynamic\n\t}\n"


def test_a_set_that_the_rules_filled_is_unchanged_although_nft_counts_its_elements() -> None:
    filled = EMPTY.replace("65535", "65535\t# count 1").replace("dynamic\n", "dynamic\n\t\telements = { 10.0.0.1 }\n")
    assert _parts(filled) == _parts(EMPTY) != _parts(EMPTY.replace("65535", "1"))
