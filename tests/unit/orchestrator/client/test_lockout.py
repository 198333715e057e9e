"""An administrator whose right comes from a group. tests/integration has the other cases, with real logins."""

from copy import deepcopy
from unittest.mock import Mock

import pytest
from swarm.identity.peers import Peer, Role
from swarm.v1.users_pb2 import IdentityProvider, IdentityProviderSpec, Rights, User, UserSpec

from orchestrator.client import lockout

PROVIDER = IdentityProviderSpec(name="idp", groups={"ops": Rights(admin=True), "devs": Rights()})
STORED = {
    "provider": [IdentityProvider(id="p", spec=PROVIDER)],
    "user": [User(id="u", spec=UserSpec(name="ann"), account={"provider_id": "p", "groups": ["ops"]})],
}


@pytest.mark.parametrize(
    ("kind", "name", "spec", "locks_out"),
    [
        ("provider", "idp", None, True),
        ("provider", "idp", IdentityProviderSpec(name="idp", groups={"devs": Rights(admin=True)}), True),
        ("provider", "idp", IdentityProviderSpec(name="idp", groups={"ops": Rights(admin=True)}), False),
        ("provider", "other", None, False),
        ("user", "ann", UserSpec(name="ann"), False),
        ("user", "ann", UserSpec(name="ann", disabled=True), True),
    ],
)
def test_only_a_caller_who_logged_in_can_be_locked_out(
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    name: str,
    spec: UserSpec | IdentityProviderSpec | None,
    *,
    locks_out: bool,
) -> None:
    monkeypatch.setattr(lockout, "list_objects", lambda _, listed: deepcopy(STORED[listed]))
    monkeypatch.setattr(lockout, "list_access", lambda _: {})
    with_login = Mock(peer=lambda: Peer("ann", Role.ADMIN, "", session="s"))
    with_certificate = Mock(peer=lambda: Peer("ann", Role.ADMIN, ""))
    assert bool(lockout.lockout_warnings(with_login, kind, name, spec)) == locks_out
    assert not lockout.lockout_warnings(with_certificate, kind, name, spec)
