"""The driver options of networks and endpoints."""

import random

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.networking import options
from swarm.specs.networking.options import ENDPOINT_SYSCTLS, GATEWAY_MODES, HOST_BINDING, ICC, INHIBIT_IPV4, MASQUERADE

ISOLATING = {
    ICC: "False",
    MASQUERADE: "0",
    HOST_BINDING: "127.0.0.1",
    INHIBIT_IPV4: "true",
    **dict.fromkeys(GATEWAY_MODES.values(), "isolated"),
}


@pytest.mark.parametrize("key", ISOLATING)
def test_isolation_is_applied_by_bridges_and_refused_by_overlays(key: str) -> None:
    given = {key: ISOLATING[key]}
    options.check_bridge_options(given, internal=True)
    assert options.bridge_options(given) != options.BridgeOptions() and not options.bridge_warnings(given)
    with pytest.raises(InvalidArgument, match="overlay networks lack this isolation"):
        options.check_overlay_options(given, internal=False)


@pytest.mark.parametrize("key", ISOLATING)
def test_a_bad_value_is_refused_but_a_stored_network_with_it_still_loads(key: str) -> None:
    with pytest.raises(InvalidArgument, match="'no' is not valid; give "):
        options.check_bridge_options({key: "no"}, internal=True)
    assert options.bridge_options({key: "no"}) == options.BridgeOptions()


def test_only_an_internal_network_is_isolated_from_its_host() -> None:
    with pytest.raises(InvalidArgument, match="add --internal"):
        options.check_bridge_options({GATEWAY_MODES[4]: "isolated"}, internal=False)


def test_options_that_isolate_nothing_get_warnings() -> None:
    given = {ICC: "true", HOST_BINDING: "0.0.0.0", GATEWAY_MODES[6]: "routed"}
    options.check_overlay_options(given, internal=False)
    options.check_bridge_options(given, internal=False)
    assert (len(options.overlay_warnings(given)), len(options.bridge_warnings(given))) == (3, 1)


def test_a_sysctl_names_the_endpoints_interface_or_is_refused() -> None:
    rng, accepted = random.Random(1), 0
    for _ in range(500):
        parts = ["net", ".ipv4", ".conf", ".ifname", ".forwarding", "=", "1"]
        parts[rng.randrange(len(parts))] = rng.choice(["", "..", "/", ".all", ".ipv6", "=", ",", "\n", "0"])
        try:
            (sysctl,) = options.endpoint_sysctls({ENDPOINT_SYSCTLS: "".join(parts)})
        except InvalidArgument:
            continue
        accepted += 1
        words = sysctl.partition("=")[0].split(".")
        assert len(words) == 5 and words[3] == "IFNAME" and all(map(str.isidentifier, words))
    assert accepted
