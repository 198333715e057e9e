"""The record of all confirmed writes, and the rule that it checks. It uses no code of the product.

A write is a number. Writes that went to one directory are one `Data`, wherever they are copied later. A slot that has had some
data never runs without it. A new slot must not start empty while data of its program has no slot.

These are all exceptions, each with the words of the manual that allow it:

1. Logs, caches and the like are in no ledger: "For other services, these files are not [data]" (data.md). See `table.is_data`.
2. Nor is a cache volume: "if its node is lost, they start with an empty volume elsewhere" (volumes.md). Its files must stay.
3. Nor are writes before the port opens: "A new image starts empty if tasks wrote data only while they started" (volumes.md).
4. Nor are new anonymous volumes of several replicas: "Interchangeable replicas start empty" (volumes.md).
   The newest of each slot must stay on its host.
5. Nor is a `VOLUME` with files of the image, or a mount of the project: the next task "gets the image's files again"
   (volumes.md). The newest volume must stay on its host, and `status` must name the files.
6. The anonymous volumes of a removed service are "set aside", and a rollback takes them back, "but a new deployment does not"
   (volumes.md). They must stay on their host.
7. An anonymous volume's slot "starts empty elsewhere after 60 s" of silence (volumes.md). `status` must name the volume.
8. A failover loses "the writes since the newest copy" (volumes.md). `status` must announce it.
9. A first write outside named volumes counts only if its host can still report it: the table reads "only what you have
   declared, and what a node has seen" (data.md).
10. A directory of the host binds only "once [a replica] has written data" there (volumes.md). A user who removes its service
    and then its node has given it up.
11. The volume of a new service is a cache by its path until a node has seen the database's port: "A port counts if it is
    published, open, or in the image's `EXPOSE`" (data.md). The earlier files must stay.
12. A successor that starts first has its own anonymous volume. If it fails and the old task stays, the slot continues with the
    old volume: "If a task runs without its earlier files, `status` names the volume that has them" (volumes.md).
13. Until a node has seen a database's port, it is undeclared (data.md). So it is replaced beside a task that is cut off.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.simulations.volumes.hosts import Files
from tests.support.simulations.volumes.ordinary.programs import FAILOVER, Program, Storage

# A host must be silent for so many seconds before a slot may continue without writes that it has.
MAY_LOSE_AFTER = {Storage.ANONYMOUS: 60.0, Storage.FAILS_OVER: FAILOVER}


class Slot(NamedTuple):
    service_id: str
    number: int


@dataclass(eq=False)
class Data:
    service_id: str  # of its first write; empty if that service is long gone
    writes: set[int] = field(default_factory=set)
    slots: set[Slot] = field(default_factory=set)
    numbers: set[int] = field(default_factory=set)  # of all slots that have written it
    may_be_lost: bool = False  # its host was silent for long enough
    is_left: bool = False  # its slot has continued without it


@dataclass
class Ledger:
    """Of one path of one program."""

    program: Program
    path: str
    data: list[Data] = field(default_factory=list)
    set_aside: list[Data] = field(default_factory=list)  # of removed services
    given_up: int = 0  # directories; as many new slots may start empty

    def __str__(self) -> str:
        return f"{self.path} of {self.program.name}"

    @property
    def storage(self) -> Storage:
        return self.program.paths[self.path]

    def confirm(self, slot: Slot | None, write: int, beside: Files) -> Data:
        """`beside`: what the directory had before."""
        data = self.among(beside) or Data(slot.service_id if slot else "")
        if data not in self.data:
            self.data.append(data)
        data.writes.add(write)
        data.slots.update(filter(None, [slot]))
        data.numbers.update(each.number for each in data.slots)
        return data

    def among(self, files: Files) -> Data | None:
        return next((each for each in self.data if each.writes & files), None)

    def of(self, slot: Slot) -> Data | None:
        return next((each for each in self.data if slot in each.slots and each.writes), None)

    def check(self, slot: Slot, files: Files) -> bool:
        """The slot runs with these files. Returns whether it has lost writes in a way that `status` must announce."""
        data = self.of(slot) or self.among(files)
        if data is None or data.writes <= files:
            if data is not None and self.storage is not Storage.DIRECTORY:  # which binds only slots that write
                data.slots.add(slot)
                data.is_left = False
            return False
        assert data.may_be_lost, f"slot {slot.number} runs without {len(data.writes - files)} writes to {self}"
        if self.storage is Storage.FAILS_OVER:
            data.writes &= files
        else:
            data.slots.clear()
            data.is_left = True
        return True

    def check_new(self, slot: Slot, files: Files, replicas: int, *, must_share: bool) -> None:
        """The slot starts with these files. `must_share`: it needs the directory of the other replicas."""
        kept = [each for each in self.data if each.writes and not each.is_left]
        is_by_number = self.storage in (Storage.SLOT_VOLUME, Storage.DIRECTORY)
        is_by_number |= not must_share and all(each.service_id == slot.service_id for each in kept)
        is_for_others = is_by_number and all(slot.number not in each.numbers for each in kept)
        if self.of(slot) or self.among(files) or is_for_others:
            return
        unused, in_use = sum(not each.slots for each in kept), {one for each in kept for one in each.slots}
        assert not unused or unused < replicas - len(in_use) + self.given_up, (
            f"new slot {slot.number} starts without the earlier {self}"
        )
        assert not (must_share and len(kept) == 1), (
            f"slot {slot.number} does not see what other replicas wrote to {self}"
        )

    def keep_slots(self, existing: Collection[Slot]) -> None:
        for data in self.data:
            data.slots.intersection_update(existing)

    def forget_unused(self) -> set[int]:
        """No slot needs to find the data that has none now. Returns its writes."""
        unused = [each for each in self.data if not each.slots]
        self.data[:] = [each for each in self.data if each.slots]
        return {write for each in unused for write in each.writes}

    def keep_services(self, existing: Collection[str]) -> None:
        """Sets the anonymous volumes of removed services aside. They remember their slots, for a rollback."""
        for data in [each for each in self.data if each.service_id not in existing]:
            self.data.remove(data)
            if not data.is_left:
                self.set_aside.append(data)

    def take_back(self, slot: Slot, files: Files, removed_id: str) -> None:
        """The slot starts with these files. `removed_id` is the service that a rollback has created again, if any."""
        for data in list(self.set_aside):
            is_due = Slot(removed_id, slot.number) in data.slots and not data.may_be_lost
            assert not is_due or data.writes <= files, f"the rollback does not take back {self} for slot {slot.number}"
            if data.writes <= files:
                self.set_aside.remove(data)
                self.data.append(Data(slot.service_id, data.writes, {slot}))

    def note_silence(self, directories: Iterable[Files]) -> None:
        """The host with these directories has been silent for the time in `MAY_LOSE_AFTER`."""
        directories = list(directories)
        for data in (*self.data, *self.set_aside):
            data.may_be_lost |= any(data.writes <= files for files in directories)

    def held_in(self, directories: Collection[Files]) -> Iterator[Data]:
        """The data that one of the directories has in full."""
        return (data for data in self.data if any(data.writes <= files for files in directories))
