"""The calls about the age keys for SOPS. Each team has one, and the swarm has one for the stacks of no team.

A private key never leaves the managers. A caller who may deploy a stack gets the data key of one file, and decrypts the file.
"""

from contextlib import suppress
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.identity.authorization import is_team_member
from swarm.rpc.servers import current_peer
from swarm.v1 import teams_pb2 as teams

from orchestrator.api.calls import Calls, Context
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.lookup import find
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.core.teams.admission import require_owning_team
from orchestrator.core.teams.sources import check_source_deploys_own_stack

DATA_KEY_BYTES = 32
MAX_ENCRYPTED_BYTES = 4096  # SOPS encrypts the data key for each recipient separately, which takes about 300


class AgeKeyCalls(Calls):
    """A part of `ControlService`."""

    async def GetAgeKey(self, request: teams.GetAgeKeyRequest, context: Context) -> teams.GetAgeKeyResponse:
        from pyrage import x25519

        await self._read()
        caller, reference = current_peer(), request.reference
        if is_team_member(caller) and not reference:
            if len(caller.teams) > 1:
                raise InvalidArgument(f"name one of your teams: {', '.join(sorted(caller.teams))}")
            (reference,) = caller.teams
        team_id = find(self._seen(), kinds.TEAM, reference).id if reference else ""

        def owner(snapshot: Snapshot) -> Any:
            return find(snapshot, kinds.TEAM, team_id) if team_id else require_cluster(snapshot)

        def missing_key(snapshot: Snapshot) -> list[Change]:
            if owner(snapshot).age_key:
                return []
            changed = copy_of(owner(snapshot))
            changed.age_key = str(x25519.Identity.generate())
            return [Update(changed)]

        await self.transactions.update(missing_key)
        identity = x25519.Identity.from_str(owner(self.store.snapshot()).age_key)
        return teams.GetAgeKeyResponse(public_key=str(identity.to_public()))

    async def DecryptDataKey(
        self, request: teams.DecryptDataKeyRequest, context: Context
    ) -> teams.DecryptDataKeyResponse:
        snapshot = await self._read()
        caller, team = current_peer(), snapshot.teams.owner_of(request.stack)
        check_source_deploys_own_stack(caller, request.stack)
        if is_team_member(caller):  # the stack may have got another owner since the first check
            require_owning_team(snapshot, caller.deploys, "stack", request.stack)
        private_key = (team or require_cluster(snapshot)).age_key
        return teams.DecryptDataKeyResponse(
            data_key=_data_key(request, private_key) if private_key else b"", team=team.spec.name if team else ""
        )


def _data_key(request: teams.DecryptDataKeyRequest, private_key: str) -> bytes:
    """Decrypts a file's data key. Empty if the file is not encrypted for this private key."""
    import pyrage

    identity = pyrage.x25519.Identity.from_str(private_key)
    encrypted = request.encrypted.get(str(identity.to_public()), b"")
    with suppress(pyrage.DecryptError):
        if (
            len(encrypted) <= MAX_ENCRYPTED_BYTES
            and len(key := pyrage.decrypt(encrypted, [identity])) == DATA_KEY_BYTES
        ):
            return bytes(key)
    return b""
