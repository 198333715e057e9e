"""Tells damage from other errors in the output of `restic check`. Pure.

restic ends with the same exit code and the same last line whether data is wrong or could only not be fetched. So only the
complaints below count as damage. They cover the wording of restic 0.14 to 0.18.
"""

import re
from typing import NamedTuple

from swarm.v1.types_pb2 import ReadBack

_COMPLAINTS = {
    ReadBack.DAMAGE_CORRUPT: re.compile(
        "Pack ID does not match|unexpected pack id|unexpected file size|ciphertext verification failed|invalid data returned"
    ),
    ReadBack.DAMAGE_MISSING: re.compile(
        r"^pack (?P<pack>[0-9a-f]{64}): does not exist|not found in (index|repository)"
    ),
}
_TRANSIENT = re.compile("retrying after|successful on second attempt")
_SUMMARY = re.compile("Fatal: (repository contains errors|LoadIndex returned errors)")


class Sign(NamedTuple):
    """A complaint that means damage, unless the repository changed during the check."""

    damage: ReadBack.Damage.ValueType
    line: str
    absent_pack: str | None  # its id, if the complaint is that a pack file does not exist


def signs_of_damage(errors: str) -> set[Sign]:
    """The damage that restic's check has reported. `errors` is what the check wrote to stderr."""
    return {
        Sign(damage, line.strip(), found.groupdict().get("pack"))
        for line in errors.splitlines()
        for damage, complaint in _COMPLAINTS.items()
        if (found := complaint.search(line)) and not _TRANSIENT.search(line)
    }


def first_complaint(errors: str) -> str:
    """What went wrong first, if the check ended with a summary that blames the repository. Otherwise empty."""
    return errors.strip().splitlines()[0] if _SUMMARY.search(errors) else ""
