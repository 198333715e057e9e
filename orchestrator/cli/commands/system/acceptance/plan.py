"""Decides which checks run on which nodes. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, zip_longest

from swarm.specs.https.proxies import is_proxy_node, public_addresses
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    AVAILABILITY_PAUSE,
    NODE_CAUSE_UNFIT,
    NODE_STATE_READY,
    BackupPlan,
    Cluster,
    Node,
)

from orchestrator.cli.commands.system.acceptance.results import SWARM, Check, CheckOutcome, Problem
from orchestrator.wording.objects import name_of

SAMPLE = 10  # nodes
_ON_EACH_NODE = (
    Check.START, Check.EXEC, Check.LOGS, Check.SECRET, Check.SECURITY, Check.LIMITS, Check.DISK, Check.DNS,
    Check.VIRTUAL_IP,
)  # fmt: skip


@dataclass(frozen=True)
class Options:
    timeout: float  # seconds for each step
    port: int = 0  # 0: the swarm chooses
    image: str = ""  # to pull
    domain: str = ""  # to order a certificate for
    backups: BackupPlan | None = None


@dataclass(frozen=True)
class CheckPlan:
    options: Options
    all_nodes: Sequence[Node]
    nodes: Sequence[Node]
    cluster: Cluster
    ssh_hosts: Mapping[str, str] = field(default_factory=dict)  # by node id

    def address_of(self, node: Node) -> str:
        """The node's address for clients, or empty if it has none. The advertised one may be private."""
        if public := public_addresses(node):
            return public[0]
        return "" if node.behind_nat else self.ssh_hosts.get(node.id) or node.description.address

    @property
    def entrances(self) -> list[Node]:
        """The nodes to which clients can connect."""
        return [node for node in self.nodes if self.address_of(node)]

    @property
    def proxies(self) -> list[Node]:
        return [node for node in self.entrances if is_proxy_node(self.cluster, node)]

    def label(self, node: Node) -> str:
        """The node's name, or its id if the name is not unique.

        Hosts may have the same name, and must not share their results."""
        is_unique = sum(name_of(each) == name_of(node) for each in self.nodes) <= 1
        return name_of(node) if is_unique else node.id

    def checks(self) -> Iterator[tuple[Check, str]]:
        """All that must pass, each with its node."""
        has_several = len(self.nodes) > 1
        places = {
            **dict.fromkeys(_ON_EACH_NODE, self.nodes),
            Check.TCP: self.nodes if has_several else (),
            Check.PORT: self.entrances,
            Check.ROUTE: self.proxies,
            Check.PULL: self.nodes if self.options.image else (),
        }
        for check, nodes in places.items():
            yield from ((check, self.label(node)) for node in nodes)
        once = {
            Check.UPDATE: self.entrances,
            Check.COPY: has_several,
            Check.MOVE: has_several,
            Check.CERTIFICATE: self.options.domain,
            Check.BACKUP: self.options.backups,
        }
        yield from ((check, SWARM) for check, applies in once.items() if applies)

    def omissions(self) -> Iterator[str]:
        """Sentences on what a run with this plan does not prove."""
        if len(self.nodes) < len(self.all_nodes):
            names = ", ".join(map(self.label, self.nodes))
            yield f"The sample has {len(self.nodes)} of {len(self.all_nodes)} nodes: {names}. Name others to try them."
        if len(self.nodes) == 1:
            yield "Traffic between hosts, copies and moves need a second node."
        if len(self.entrances) < len(self.nodes):
            yield "Nodes behind NAT get no requests from this machine."
        if not self.proxies:
            yield "Routes need a proxy node."
        asked = {
            "--pull": self.options.image,
            "--certificate": self.options.domain,
            "--backup-to": self.options.backups,
        }
        if flags := [flag for flag, value in asked.items() if not value]:
            yield f"Only on request: {', '.join(flags)}."


def sample(nodes: Sequence[Node], cluster: Cluster) -> list[Node]:
    """Takes nodes of each kind in turn, beginning with proxies, and last those that cannot run tasks."""
    kinds: dict[tuple[object, ...], list[Node]] = {}
    for node in sorted(nodes, key=lambda each: (not is_proxy_node(cluster, each), name_of(each))):
        host, zone = node.description, node.spec.labels.get("zone")
        kind = is_proxy_node(cluster, node), host.architecture, host.kernel, zone, node.behind_nat
        kinds.setdefault(kind, []).append(node)
    in_turn = [node for node in chain(*zip_longest(*kinds.values())) if node is not None]
    return sorted(sorted(in_turn, key=lambda node: obstacle(node) is not None)[:SAMPLE], key=name_of)


def obstacle(node: Node) -> Problem | None:
    """Why the node cannot run the containers."""
    if node.status.cause == NODE_CAUSE_UNFIT:
        return Problem(f"the node is unfit: {node.status.message}", "`swarmctl status` has the remedy")
    if node.status.state != NODE_STATE_READY:
        return Problem("the node is down", "start its host and swarmd, or remove the node", CheckOutcome.NOT_CHECKED)
    if node.spec.availability in (AVAILABILITY_DRAIN, AVAILABILITY_PAUSE):
        advice = f"name only other nodes, or: swarmctl node update --availability active {node.id}"
        return Problem("the node is drained or paused", advice, CheckOutcome.NOT_CHECKED)
    return None
