"""Each method that changes state or issues a credential leaves an audit record. New methods are found automatically."""

import re
from pathlib import Path

import pytest
from google.protobuf import message_factory
from swarm.audit.methods import UNRECORDED, type_of
from swarm.identity.authorization import ALLOWED, RELAYED, is_for_viewers
from swarm.identity.peers import Role

from tests.support.managers.guarded_server import serving
from tests.support.managers.marked_world import METHODS

NODES = {Role.MANAGER, Role.WORKER}
# The reports only tell of other calls, and those leave their own records.
READS = re.compile(r"/(Get|List|Check|Find|Resolve|Verify|Try|Exchange|Who)\w*$|/Report(Audit|Event|Refusal)$")
CREDENTIAL = re.compile(r"(?<!page_)token|secret$|password|(?<!public_)key$|key_pem|certificate_pem|^code$")
PUBLIC = {"/swarm.v1.Control/GetSiteAuthority"}  # their responses only sound like credentials
RECORD_THEMSELVES = {"/swarm.v1.Certificates/Renew"}  # tests/unit/orchestrator/core/identity/test_rejoins.py checks it


def hands_out_credential(method: str) -> bool:
    return method not in PUBLIC and any(CREDENTIAL.search(field.name) for field in METHODS[method].output_type.fields)


def needs_record(method: str) -> bool:
    """Only methods that are known to read need none. Nor does the swarm's own work, which the events show."""
    if hands_out_credential(method):
        return True
    if ALLOWED[method] <= NODES:
        return False
    may_write = "request_id" in METHODS[method].input_type.fields_by_name
    return may_write or not (is_for_viewers(RELAYED.get(method, method)) or READS.search(method))


@pytest.mark.slow
async def test_each_change_and_each_credential_leaves_a_record(tmp_path: Path) -> None:
    missing = []
    async with serving(tmp_path) as served:
        for method in sorted(filter(needs_record, ALLOWED.keys() - UNRECORDED.keys() - RECORD_THEMSELVES)):
            roles = ALLOWED[method] & served.channels.keys()
            if Role.ADMIN not in roles and roles - NODES:
                roles -= NODES  # a manager has recorded the call that it relays
            request = message_factory.GetMessageClass(METHODS[method].input_type)()
            if hasattr(request, "fix"):  # without it, `doctor` only reads
                request.fix = True
            for role in roles:
                await served.call(role, method, request.SerializeToString())
                if [bool(each.type and each.action and each.actor.role) for each in served.records] != [True]:
                    missing.append(f"{method} as {role.name}")
    assert not missing, (
        "These calls leave no audit record. In proto/swarm/audit/methods.py, add a method that hands out a credential or data "
        "to _ACCESSES, and give one that changes state a name that begins with no word of _READS. If only nodes call it, "
        "record it in its handler, test that, and add it to RECORD_THEMSELVES here. "
        "If it only reads what is no secret, add it to PUBLIC."
    )


def test_only_calls_of_strangers_are_exempt() -> None:
    assert all(ALLOWED[method] == {Role.ANONYMOUS} and not type_of(method) for method in UNRECORDED)
