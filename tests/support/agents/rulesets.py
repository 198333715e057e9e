"""Rulesets in the shape that the common firewalls give them, as `nft --handle list ruleset` prints them."""

import itertools
from collections.abc import Sequence

DROPS_INPUT = "type filter hook input priority filter; policy drop;"
DROPS_FORWARD = "type filter hook forward priority filter; policy drop;"
KNOWN = "ct state related,established counter packets 7 bytes 420 accept"
OURS = 'meta mark & 0xff000000 == 0x53000000 counter packets 0 bytes 0 accept comment "swarmctl"'


def table(identity: str, chains: dict[str, Sequence[str]], flags: str = "") -> str:
    """The handles of its rules begin at 100."""
    handles = itertools.count(100)
    lines = [f"table {identity} {{ # handle 1", *([f"\tflags {flags}"] if flags else [])]
    for name, rules in chains.items():
        lines.append(f"\tchain {name} {{ # handle 2")
        lines += [f"\t\t{rule}" + ("" if rule.startswith("type ") else f" # handle {next(handles)}") for rule in rules]
        lines.append("\t}")
    return "\n".join([*lines, "}", ""])


def ufw(incoming: Sequence[str] = (), routed: Sequence[str] = (), family: str = "ip") -> str:
    blocked = 'limit rate 3/minute burst 10 packets counter packets 0 bytes 0 log prefix "[UFW BLOCK] "'
    return table(
        f"{family} filter",
        {
            "INPUT": [DROPS_INPUT, "jump ufw-before-input", "jump ufw-after-logging", "jump ufw-reject"],
            "FORWARD": [DROPS_FORWARD, "jump ufw-before-forward", "jump ufw-after-logging", "jump ufw-reject"],
            "ufw-before-input": [
                'iifname "lo" accept',
                KNOWN,
                "ct state invalid drop",
                "meta l4proto icmp icmp type echo-request accept",
                "udp sport 67 udp dport 68 accept",
                "jump ufw-not-local",
                "jump ufw-user-input",
            ],
            "ufw-not-local": ["fib daddr type local return", "drop"],
            "ufw-user-input": ["tcp dport 22 accept", *incoming],
            "ufw-before-forward": [KNOWN, "jump ufw-user-forward"],
            "ufw-user-forward": routed,
            "ufw-after-logging": [blocked],
            "ufw-reject": [],
        },
    )


def docker(user: Sequence[str] = ()) -> str:
    forward = [DROPS_FORWARD, "jump DOCKER-USER", 'iifname "docker0" oifname != "docker0" accept']
    return table("ip filter", {"FORWARD": forward, "DOCKER-USER": [*user, "counter packets 0 bytes 0 return"]})


def firewalld(flags: str = "", ports: Sequence[str] = (), zones: Sequence[str] = ()) -> str:
    refusal = "reject with icmpx admin-prohibited"
    start = ["ct state { established, related } accept", "ct status dnat accept", 'iifname "lo" accept']
    chains = {
        f"filter_{hook.upper()}": [
            f"type filter hook {hook} priority filter + 10; policy accept;",
            *start,
            f"jump {hook}_zones",
            refusal,
        ]
        for hook in ("input", "forward")
    }
    return table(
        "inet firewalld",
        {
            **chains,
            "input_zones": ['iifname "eth0" goto public', "goto public"],
            "public": ["tcp dport 22 accept", *ports, "meta l4proto { icmp, ipv6-icmp } accept", refusal],
            "forward_zones": [*zones, refusal],
        },
        flags,
    )


def plain(*incoming: str) -> str:
    return table("inet filter", {"input": [DROPS_INPUT, *incoming], "forward": [DROPS_FORWARD]})
