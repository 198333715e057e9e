"""The record of all confirmed writes, and the rule that it checks. It uses no code of the product.

A write is a number. Writes that went to one directory are one `Data`, wherever they are copied later. A slot that has had some
data never runs without it. A new slot must not start empty while data of its program has no slot.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.simulation.volumes.hosts import Files
from tests.simulation.volumes.ordinary.programs import FAILOVER, Program, Storage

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
    may_be_lost: bool = False  # its host was silent for long enough
    is_left: bool = False  # its slot has continued without it


@dataclass
class Ledger:
    """Of one path of one program."""

    program: Program
    path: str
    data: list[Data] = field(default_factory=list)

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

    def check_new(self, slot: Slot, files: Files, replicas: int, *, may_be_apart: bool) -> None:
        """The slot starts with these files. `may_be_apart`: constraints may keep it from the other replicas."""
        kept = [each for each in self.data if each.writes and not each.is_left]
        if self.of(slot) or self.among(files):
            return
        unused, in_use = sum(not each.slots for each in kept), {one for each in kept for one in each.slots}
        assert not unused or unused < replicas - len(in_use), (
            f"new slot {slot.number} starts without the earlier {self}"
        )
        is_shared = self.program.is_application and self.storage is Storage.VOLUME and len(kept) == 1
        assert may_be_apart or not is_shared, f"slot {slot.number} does not see what other replicas wrote to {self}"

    def keep_slots(self, existing: Collection[Slot]) -> None:
        for data in self.data:
            data.slots.intersection_update(existing)

    def note_silence(self, directories: Iterable[Files]) -> None:
        """The host with these directories has been silent for the time in `MAY_LOSE_AFTER`."""
        for data in self.held_in(list(directories)):
            data.may_be_lost = True

    def held_in(self, directories: Collection[Files]) -> Iterator[Data]:
        """The data that one of the directories has in full."""
        return (data for data in self.data if any(data.writes <= files for files in directories))
