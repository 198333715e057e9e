"""Reads the filter chains of other programs, follows a packet through them, and writes the commands that open them.

Pure. It knows only the common conditions: interfaces, protocols, ports, addresses, connection states and our mark. nft
lists the rules of iptables in the same words. Any other condition is unknown, and the caller says how to count it.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial

from swarm.basics.names import MARK_MASK, MARK_PREFIX, NFT_TABLE

LIST_RULESET = ("nft", "--handle", "--terse", "list", "ruleset")  # prints what `base_chains` reads
COMMENT = "swarmctl"  # of the rules that we add
PREROUTING, INPUT, FORWARD = "prerouting", "input", "forward"
IS_MARKED = f"meta mark & {MARK_MASK:#x} == {MARK_PREFIX:#x}"
_IS_MARKED_AS_PREFIX = f"meta mark {MARK_PREFIX:#x}/{MARK_MASK.bit_count()}"  # as nftables 1.0 lists it
_REFUSALS = ("drop", "reject")
_FIREWALLD_PANIC = "firewalld_policy_drop"  # closes the host on purpose, during a reload or in panic mode
_MAX_DEPTH = 16  # of jumps, as in the kernel

_TABLE = re.compile(r"^table (ip6?|inet) (\S+) \{(.*?)^\}", re.MULTILINE | re.DOTALL)
_CHAIN = re.compile(r"^\tchain (\S+) \{[^\n]*\n(.*?)^\t\}", re.MULTILINE | re.DOTALL)
_HOOK = re.compile(r"type filter hook (\w+) priority [^;]*; policy (\w+);")
_RULE = re.compile(r"^\t\t(\S.*) # handle (\d+)$", re.MULTILINE)
_COMMENT = re.compile(r' ?(comment "[^"]*"|/\*.*?\*/)')
_STATEMENT = re.compile(r'\b(counter( packets \d+ bytes \d+)?|log( prefix "[^"]*"| (level|flags|group) \w+)*)(?!\S)')
_VERDICT = re.compile(r"(?:^| )(accept|drop|return|reject(?: with .*)?|(?:jump|goto) \S+)$")
_MAP = re.compile(r"(.*) vmap \{ (.*) \}")
_LIMIT = re.compile(r"limit rate \d+/\w+( burst \d+ packets)?")
_CONDITION = re.compile(
    r"\b([io]if(?:name)?|meta (?:l4proto|nfproto|pkttype)|ip protocol|ip saddr|ct stat(?:e|us)|fib daddr type"
    r"|(?:tcp|udp|th|ip6|icmp|icmpv6) \w+) (!= )?(\{[^}]*\}|\S+)"
)


@dataclass(frozen=True)
class Packet:
    """The first packet of a connection. An empty source and the port 0 are unknown."""

    hook: str
    inbound: str  # interface
    outbound: str = ""
    protocol: str = "tcp"
    port: int = 0
    source: str = ""
    translated: bool = False  # on its way from a published port to a container
    marked: bool = False  # by our table
    ipv6: bool = False


@dataclass(frozen=True)
class Rule:
    """A rule with a verdict. A rule with a verdict map becomes one for each element."""

    handle: int
    position: int  # in its chain, from 0
    conditions: str
    verdict: str  # accept, drop, reject, return, jump or goto
    target: str = ""

    @property
    def is_ours(self) -> bool:
        return (self.conditions, self.verdict) == (IS_MARKED, "accept")


@dataclass(frozen=True)
class BaseChain:
    """A chain of another program that filters incoming or forwarded packets."""

    family: str
    table: str
    name: str
    hook: str
    policy: str
    owned: bool  # only the process that made the table may change it
    handles: Sequence[int]  # of all its rules, also those without a verdict
    chains: Mapping[str, Sequence[Rule]]  # all of its table

    @property
    def identity(self) -> str:
        return f"{self.family} {self.table} {self.name}"

    @property
    def rules(self) -> Sequence[Rule]:
        return self.chains[self.name]

    @property
    def iptables(self) -> str:
        """The program for its family."""
        return "ip6tables" if self.family == "ip6" else "iptables"

    @property
    def of_iptables(self) -> bool:
        return self.family != "inet" and self.table in ("filter", "mangle", "raw", "security") and self.name.isupper()

    @property
    def firewall(self) -> str:
        """The program that the chain belongs to."""
        if self.table == "firewalld":
            return "firewalld"
        if any(rule.target.startswith(("ufw-", "ufw6-")) for rule in self.rules):
            return "ufw"
        if any(rule.target == "DOCKER-USER" for rule in self.rules):
            return "Docker"
        return "iptables" if self.of_iptables else "nftables"

    def opening_position(self, packets: Iterable[Packet]) -> int | None:
        """The position for a rule that accepts the packets. None if the chain lets them all pass without it.

        The rule goes as late as it can, so the operator's own rules for single addresses or ports still come first."""
        refusals = [found for packet in packets if (found := self.refusal(packet, certain=False)) is not None]
        if not refusals:
            return None
        # Stay before the rules that only log, or ufw would log our packets as blocked.
        before = [rule for rule in self.rules if rule.position < min(refusals) and not rule.is_ours]
        return max((rule.position + 1 for rule in before if self.decides(rule)), default=0)

    def insertion(self, position: int, *, nft: str, iptables: str) -> list[str]:
        """The command that inserts an accepting rule. `nft` and `iptables` are its conditions in both languages."""
        if self.of_iptables:  # iptables refuses a table with rules that it cannot read
            rule = f"{iptables} -m comment --comment {COMMENT} -j ACCEPT"
            return [f"{self.iptables}-nft", "-t", self.table, "-I", self.name, str(position + 1), *rule.split()]
        rule = f'{nft} accept comment "{COMMENT}"'
        if position == len(self.handles):
            return ["nft", f"add rule {self.identity} {rule}"]
        return ["nft", f"insert rule {self.identity} handle {self.handles[position]} {rule}"]

    def deletion(self, rule: Rule) -> list[str]:
        """The command that removes the rule."""
        return ["nft", f"delete rule {self.identity} handle {rule.handle}"]

    def refusal(self, packet: Packet, *, certain: bool) -> int | None:
        """The position of the rule that refuses the packet, after the last rule if the policy does; None if it passes.

        A refusal with an unknown condition never counts, because it is meant for some packets only. With `certain`, a
        packet passes if an unknown condition could let it.
        """
        if packet.hook != self.hook or self.family == ("ip" if packet.ipv6 else "ip6"):
            return None
        verdict, position = self._follow(self.name, packet, certain, _MAX_DEPTH)
        if verdict in _REFUSALS:
            return position
        return len(self.handles) if verdict != "accept" and self.policy == "drop" else None

    def _follow(self, name: str, packet: Packet, certain: bool, depth: int) -> tuple[str, int]:
        if not depth:
            return "return", 0
        for rule in self.chains.get(name, ()):
            matches = _matches(rule.conditions, packet)
            if matches is False or (matches is None and not certain):
                continue
            verdict = self._follow(rule.target, packet, certain, depth - 1)[0] if rule.target else rule.verdict
            goes_on = (verdict == "return" and rule.verdict == "jump") or (matches is None and verdict in _REFUSALS)
            if not goes_on:
                return verdict, rule.position
        return "return", 0

    def decides(self, rule: Rule, depth: int = _MAX_DEPTH) -> bool:
        """Whether the rule can decide about a packet. A jump to chains that are empty or only log cannot."""
        if rule.verdict != "jump" or not depth:
            return True
        return any(
            each.verdict != "return" and self.decides(each, depth - 1) for each in self.chains.get(rule.target, ())
        )


def base_chains(ruleset: str, hooks: Sequence[str] = (INPUT, FORWARD)) -> list[BaseChain]:
    """The chains of other programs that filter IP packets."""
    found = []
    for family, table, text in _TABLE.findall(ruleset):
        flags = "".join(re.findall(r"^\tflags .*", text, re.MULTILINE))
        if table.partition("_")[0] == NFT_TABLE or table == _FIREWALLD_PANIC or "dormant" in flags:
            continue
        bodies = dict(_CHAIN.findall(text))
        chains = {name: tuple(_rules(body)) for name, body in bodies.items()}
        for name, body in bodies.items():
            if (hook := _HOOK.search(body)) and hook[1] in hooks:
                handles = tuple(int(handle) for _, handle in _RULE.findall(body))
                found.append(BaseChain(family, table, name, hook[1], hook[2], "owner" in flags, handles, chains))
    return found


def has_rules(ruleset: str) -> bool:
    """Whether another program has a rule for IP packets, or a chain that drops them all."""
    return any(
        _RULE.search(body) or "policy drop;" in body
        for _, table, text in _TABLE.findall(ruleset)
        if table.partition("_")[0] != NFT_TABLE
        for _, body in _CHAIN.findall(text)
    )


def _rules(body: str) -> Iterator[Rule]:
    for position, (line, handle) in enumerate(_RULE.findall(body)):
        text = " ".join(_STATEMENT.sub("", _COMMENT.sub("", line)).split())
        text = text.replace(_IS_MARKED_AS_PREFIX, IS_MARKED)
        if mapped := _MAP.fullmatch(text):
            texts = [f"{mapped[1]} {element.replace(' : ', ' ')}" for element in mapped[2].split(", ")]
        else:
            texts = [f"{text} accept" if " vmap @" in text else text]  # a named map may accept
        for each in texts:
            if found := _VERDICT.search(each):
                verdict, _, target = found[1].partition(" ")
                conditions = each[: found.start()]
                if verdict in _REFUSALS:  # a limit on refusals only limits the responses
                    conditions, target = _LIMIT.sub("", conditions), ""
                yield Rule(int(handle), position, conditions.strip(), verdict, target)


def _matches(conditions: str, packet: Packet) -> bool | None:
    """Whether the packet meets a rule's conditions, or None if that depends on something unknown."""
    if conditions == IS_MARKED:
        return packet.marked
    if " . " in conditions:  # a concatenation
        return None
    results = [_holds(key, bool(negated), values, packet) for key, negated, values in _CONDITION.findall(conditions)]
    if False in results:
        return False
    return None if None in results or _CONDITION.sub("", conditions).strip() else True


def _holds(key: str, negated: bool, text: str, packet: Packet) -> bool | None:
    header, _, field = key.partition(" ")
    headers = packet.protocol, "ip6" if packet.ipv6 else "ip"
    if header in ("tcp", "udp", "ip", "ip6", "icmp", "icmpv6") and header not in headers:
        return False
    if text.startswith("@"):  # a named set
        return None
    values = [value.strip(' "') for value in text.strip("{}").split(",")]
    facts = {
        "iif": packet.inbound,
        "oif": packet.outbound,
        "meta l4proto": packet.protocol,
        "ip protocol": packet.protocol,
        "ip6 nexthdr": packet.protocol,
        "meta nfproto": "ipv6" if packet.ipv6 else "ipv4",
        "meta pkttype": "host",
        "ct state": "new",
        "ct status": "dnat" if packet.translated else "",
        "fib daddr type": "unicast" if packet.hook == FORWARD else "local",
    }
    if (fact := facts.get(key.removesuffix("name"))) is not None:
        return any(map(partial(fnmatchcase, fact), values)) != negated
    try:
        if field == "dport" and packet.port:
            return any(int(one.split("-")[0]) <= packet.port <= int(one.split("-")[-1]) for one in values) != negated
        if field == "saddr":
            return any(ipaddress.ip_address(packet.source) in ipaddress.ip_network(one) for one in values) != negated
    except ValueError:  # an unknown source, a range of addresses or a bit mask
        pass
    return None
