"""One real member of the log, named `a`. A test plays all other members, message by message.

Nothing happens by itself: the member gets only the messages of the script, and time passes only in `wait` and `time_out`.
Each step returns the messages that the member sent during it. A power loss takes all that was not synced.

Every log begins with the empty entry 1 of term 0, so the first entry of a script has the index 2.
"""

import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Leadership, Member
from orchestrator.core.raft import membership
from orchestrator.core.raft.commands import REGULAR
from orchestrator.core.raft.config import CompactionPolicy, Timings
from orchestrator.core.raft.configurations import Change
from orchestrator.core.raft.core import Core
from orchestrator.core.raft.engine import MemberNode
from orchestrator.core.raft.journal import Journal
from orchestrator.core.raft.links import Links
from orchestrator.core.raft.proposals import Outcome, Proposal
from orchestrator.core.raft.snapshots import SnapshotStore
from tests.support.simulations.raft.virtual_disk import Crashed, VirtualDirectory

TIMINGS = Timings()
OWN_LOG = "log-of-a"

Entry = tuple[int, str | pb.RaftConfiguration]  # its term, and its command
Sent = dict[str, pb.RaftMessage]  # the last message to each member


def voters(names: str) -> pb.RaftConfiguration:
    """A configuration with one voter for each letter."""
    return membership.initial_configuration(Member(name, f"{name}:1") for name in names)


def append(term: int, *entries: Entry, after: tuple[int, int] = (1, 0), commit: int = 0) -> pb.RaftMessage:
    """A message of the leader of `term`. `after` is the index and the term of the previous entry."""
    message = pb.AppendEntries(term=term, previous_index=after[0], previous_term=after[1], commit_index=commit)
    for entry_term, command in entries:
        message.terms.append(entry_term)
        is_text = isinstance(command, str)
        message.commands.append(bytes([REGULAR]) + command.encode() if is_text else membership.encode(command))
    return pb.RaftMessage(append_entries=message)


def request_vote(term: int, *, last: tuple[int, int] = (1, 0), prevote: bool = False) -> pb.RaftMessage:
    """`last` is the index and the term of the candidate's last entry."""
    request = pb.RequestVote(term=term, last_log_index=last[0], last_log_term=last[1], prevote=prevote)
    return pb.RaftMessage(request_vote=request)


def vote(term: int, *, granted: bool = True, prevote: bool = False) -> pb.RaftMessage:
    return pb.RaftMessage(vote=pb.Vote(term=term, asked_term=term, granted=granted, prevote=prevote))


class Playbook:
    """The member `a`, with the other members of `configuration` connected to it."""

    def __init__(self, configuration: pb.RaftConfiguration) -> None:
        self._configuration = configuration
        self._disk = VirtualDirectory(_WorstCase())
        self._now = 100.0
        self._start()

    def _start(self) -> None:
        self._links, self._machine, self._observer = _Links(), _Machine(), _Observer()
        self.core = Core(
            MemberNode("a", "a:1", OWN_LOG),
            journal=Journal(self._disk, self._configuration),
            snapshots=SnapshotStore(self._disk),
            machine=self._machine,
            links=self._links,
            background=lambda work, done: self._links.post(done, work(), None),
            observer=self._observer,
            timings=TIMINGS,
            compaction=CompactionPolicy(keep_entries=0),
            clock=lambda: self._now,
            rng=random.Random(0),
            queue_size=100,
        )
        self._step()

    def _step(self) -> Sent:
        self._links.sent = {}
        for _ in range(4):  # one tick each to append, to commit, to apply and to answer
            self.core.tick(0)
        return self._links.sent

    # ---- the member's state

    @property
    def leads(self) -> bool:
        return self._observer.leadership.is_leader

    @property
    def is_ready(self) -> bool:
        return self._observer.leadership.ready

    @property
    def applied(self) -> list[str]:
        """The commands that the state machine holds."""
        return self._machine.commands

    @property
    def log(self) -> list[str]:
        """The commands in the log, oldest first."""
        return [command.decode() for command in self.core.logged_commands()][::-1]

    @property
    def voters(self) -> str:
        return "".join(sorted(membership.voters(self.core.history.current)))

    # ---- the other members

    def receive(self, sender: str, message: pb.RaftMessage) -> Sent:
        self._links.post(self.core.message_received, sender, message)
        return self._step()

    def ask(self, sender: str, message: pb.RaftMessage) -> Any:
        """The member's response to a request."""
        response = self.receive(sender, message)[sender]
        return getattr(response, response.WhichOneof("kind"))

    def acknowledgement(self, sender: str, index: int) -> pb.RaftMessage:
        """The response of `sender` to the leader's latest message: it holds the entries up to `index`."""
        asked = self._links.last_append[sender]
        response = pb.AppendResponse(term=asked.term, sequence=asked.sequence, success=True, match_index=index)
        return pb.RaftMessage(append_response=response)

    def acknowledge(self, senders: str, index: int | None = None) -> None:
        """Each sender acknowledges the entries up to `index`, by default the whole log."""
        for sender in senders:
            self.receive(sender, self.acknowledgement(sender, index or self.core.last_index))

    def receive_snapshot(
        self, sender: str, term: int, commands: str, *, last: tuple[int, int], members: str = "abc"
    ) -> Sent:
        """The leader of `term` sends its state at the entry `last`. Spaces separate the `commands`."""
        snapshot = self.core.snapshots.write(*last, voters(members), [commands.encode()])
        offer = pb.RaftSnapshotOffer(term=term, index=last[0], index_term=last[1])
        self._links.post(self.core.snapshot_received, sender, offer, snapshot.name)
        return self._step()

    # ---- time and elections

    def wait(self, seconds: float) -> Sent:
        sent: Sent = {}
        end = self._now + seconds
        while self._now < end:
            self._now += TIMINGS.heartbeat / 2  # after a longer step, the member would assume that it had stalled
            sent |= self._step()
        return sent

    def time_out(self) -> Sent:
        """Lets the election timeout pass."""
        return self.wait(self.core.election_deadline - self._now + TIMINGS.heartbeat / 10)

    def campaign(self) -> int:
        """Makes the member a candidate, and returns its new term."""
        term = self.core.term + 1
        for name in self.time_out():
            self.receive(name, vote(term, prevote=True))
        assert self.core.term == term
        return term

    def elect(self) -> None:
        """Makes the member the leader of the next term. Nobody has acknowledged its first entry yet."""
        term = self.campaign()
        for name in self.voters.replace("a", ""):
            self.receive(name, vote(term))
        assert self.leads

    def lead(self) -> None:
        """Makes the member a leader whose whole log is committed."""
        self.elect()
        self.acknowledge(self.voters.replace("a", ""))
        assert self.is_ready

    # ---- callers; each gets a list that receives the answer

    def write(self, command: str) -> list[Outcome]:
        answers: list[Outcome] = []
        self.core.propose(Proposal(command.encode(), float("inf"), answers.append))
        self._step()
        return answers

    def read(self) -> list[int | None]:
        """The answer is the applied index, or None for a refusal."""
        answers: list[int | None] = []
        self.core.read(answers.append)
        self._step()
        return answers

    def change_members(self, change: Change) -> list[Outcome]:
        answers: list[Outcome] = []
        self.core.change_configuration(change, Proposal(b"", float("inf"), answers.append))
        self._step()
        return answers

    def take_snapshot(self) -> None:
        self.core.take_snapshot()
        self._step()

    # ---- faults

    def lose_power(self) -> None:
        """Restarts the member from what its disk has synced."""
        self._disk.crash(power=True)
        self._start()

    def lose_power_after_sending(self, step: Callable[[], object]) -> pb.RaftMessage:
        """Cuts the power as soon as the first message of `step` has left, and restarts. Returns that message."""
        links = self._links
        links.is_last_message = True
        with suppress(Crashed):
            step()
        self.lose_power()
        (message,) = links.sent.values()
        return message

    def lose_power_before_writing(self) -> None:
        """Cuts the power as soon as the member uses the disk, and restarts."""
        self._disk.fail_after(0)
        with suppress(Crashed):
            self._step()
        assert self._disk.stopped_before is not None
        self.lose_power()


class _WorstCase(random.Random):
    """Makes the virtual disk lose every write, size and name that was not synced."""

    def random(self) -> float:
        return 0.99

    def randint(self, a: int, b: int) -> int:
        return a

    def choice(self, seq: Any) -> Any:
        return seq[0]


class _Links(Links):
    def __init__(self) -> None:
        super().__init__()
        self.sent: Sent = {}
        self.last_append: dict[str, pb.AppendEntries] = {}
        self.is_last_message = False

    def connect(self, node: MemberNode) -> None:
        self.post(lambda: self.receiver.link_up(node.id))

    def disconnect(self, node_id: str) -> None:
        pass

    def is_process_alive(self, node_id: str, timeout: float) -> bool:
        return False

    def transmit(self, node_id: str, message: pb.RaftMessage) -> bool:
        self.sent[node_id] = message
        if message.HasField("append_entries"):
            self.last_append[node_id] = message.append_entries
        if self.is_last_message:
            raise Crashed
        return True


class _Machine:
    """Its state is the list of the commands that it has applied."""

    def __init__(self) -> None:
        self.commands: list[str] = []

    def apply(self, index: int, command: bytes) -> bytes:
        self.commands.append(command.decode())
        return b""

    def capture(self) -> Callable[[], Iterator[bytes]]:
        state = " ".join(self.commands).encode()
        return lambda: iter([state])

    def restore(self, index: int, chunks: Iterable[bytes]) -> None:
        self.commands = b"".join(chunks).decode().split()


class _Observer:
    leadership: Leadership

    def leadership_changed(self, leadership: Leadership) -> None:
        self.leadership = leadership

    def configuration_changed(self, configuration: pb.RaftConfiguration) -> None:
        pass

    def disk_sync_started(self, peers: list[str], message: pb.RaftMessage) -> None:
        pass

    def disk_sync_ended(self) -> None:
        pass
