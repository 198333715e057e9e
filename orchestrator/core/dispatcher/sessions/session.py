"""The state of one agent's session, shared by all parts of the dispatcher."""

import copy
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice

from swarm.basics.errors import InvalidArgument
from swarm.rpc.reads import MAX_RESULT_BYTES, MAX_VOLUME_REPORT_BYTES
from swarm.rules.assignment_digests import MAX_SECTIONS, MAX_WANTED
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.assignments.samples import SampleReader
from orchestrator.core.dispatcher.assignments.sections import Digests
from orchestrator.core.dispatcher.sessions.outbox import Outbox

NO_MANAGER = "this node is no longer a manager; try another manager"
NO_LEADER = "this manager has no contact with a leader; try another manager"
MAX_NAME = 200  # characters of a section's name or bytes of its digest; longer ones cannot match


def wanted_large_services(interest: dispatcher.Interest) -> set[str]:
    """The names (`NETWORK/SERVICE`) of the services for which the agent asks for all endpoints, instead of a sample."""
    return {name[:MAX_NAME] for name in interest.services[:MAX_WANTED]}


@dataclass
class AgentSession:
    """The manager's state for one agent's gRPC stream, for as long as the stream is open."""

    node_id: str
    session_id: str
    hello: dispatcher.SessionHello
    outbox: Outbox
    held: Digests = field(init=False)  # of the sets of objects that the agent had when it connected
    acknowledged: int = 0  # the last index that the agent acknowledged
    index_to_acknowledge: int = 0  # the last sent index that changed its endpoint table
    settings: dispatcher.SessionSettings = field(default_factory=dispatcher.SessionSettings)
    leaving: bool = False  # the node leaves the swarm, but still reports how its tasks end
    reads: dict[int, Callable[[dispatcher.ReadResult], None]] = field(default_factory=dict)  # callbacks, by request id
    volumes: bytes | None = None  # the agent's last list of its volumes, serialized (`VolumeReport`)

    def __post_init__(self) -> None:
        self.store_volume_report(self.hello.volume_report)
        self.hello.ClearField("volume_report")
        self.reader = SampleReader(self.node_id, wanted_large_services(self.hello.holdings.interest))
        sections = self.hello.holdings.sections
        self.held = {name[:MAX_NAME]: sections[name][:MAX_NAME] for name in islice(sections, MAX_SECTIONS)}
        self.hello.ClearField("holdings")  # the leader gets the hello, and does not need them
        self.hello = copy.deepcopy(self.hello)  # only a new message frees their memory

    @property
    def reporter_name(self) -> str:
        """The name that identifies this session in the queue of task statuses, so that it gets its acknowledgements."""
        return f"session/{self.session_id}"

    def store_volume_report(self, report: dispatcher.VolumeReport) -> None:
        is_usable = report.HasField("listed") and len(report.listed) <= MAX_VOLUME_REPORT_BYTES
        self.volumes = report.listed if is_usable else None

    def deliver_read_result(self, result: dispatcher.ReadResult) -> None:
        """Passes the agent's result of a read-only request to the caller that waits for it, if any.

        Raises InvalidArgument if the result is too large.
        """
        if result.ByteSize() > 2 * MAX_RESULT_BYTES:
            raise InvalidArgument(
                f"the agent's answer to a query exceeds the limit of {MAX_RESULT_BYTES} bytes; this is a bug"
            )
        if take := self.reads.get(result.id):
            take(result)

    def applied_index(self, index: int) -> int:
        """The log index up to which the agent has applied all changes of endpoints.

        `index` is the newest index. It is returned if the agent has acknowledged every change that it was sent.
        """
        return index if self.acknowledged >= self.index_to_acknowledge else self.acknowledged
