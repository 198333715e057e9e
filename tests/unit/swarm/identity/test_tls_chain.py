"""Reading the certificates that a manager shows."""

import pytest
from swarm.basics.errors import InvalidArgument, Unavailable
from swarm.identity.tls_chain import shown_chain


def test_a_closed_port_is_unavailable() -> None:
    with pytest.raises(Unavailable, match=r"manager 127\.0\.0\.1:1 is not reachable"):
        shown_chain("127.0.0.1", 1)


def test_an_invalid_host_name_is_refused() -> None:
    with pytest.raises(InvalidArgument, match=r"'a\.\.b' is not the name or address of a host"):
        shown_chain("a..b", 1)
