"""HOST:PORT with names, IPv4 and IPv6 addresses."""

import random
from ipaddress import IPv4Address, IPv6Address

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.network.addresses import bracketed, join_address, split_address, with_default_port


def some_host(rng: random.Random) -> str:
    groups = b"".join(rng.choice((bytes(2), b"\x23\x77", rng.randbytes(2))) for _ in range(8))
    return rng.choice(
        (f"host-{rng.randrange(99)}.example", str(IPv4Address(rng.randbytes(4))), str(IPv6Address(groups)))
    )


@pytest.mark.parametrize("seed", range(3))
def test_splitting_undoes_joining_and_only_a_missing_port_is_added(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(500):
        host, port = some_host(rng), rng.randrange(1, 1 << 16)
        address = join_address(host, port)
        assert split_address(address) == (host, port)
        assert address == with_default_port(address, 1) == with_default_port(host, port)
        assert address == with_default_port(bracketed(host), port) == join_address(bracketed(host), port)


@pytest.mark.parametrize("text", ["", "[]", "[::1]:", "[::1]:0", "[::1]:65536", "host:http"])
def test_what_is_no_address_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument, match="is not an address"):
        with_default_port(text)
