"""How long credentials last, and whom a proof logs in."""

from dataclasses import replace

import pytest
from swarm.basics.errors import Conflict, Unauthenticated, Unavailable
from swarm.identity.peers import LOCAL_PEER, Peer, Role
from swarm.v1.users_pb2 import Credential, IdentityProvider, JobTrust, Rights, User, UserSpec

from orchestrator.core.identity.users import credentials, logins
from orchestrator.core.identity.users.credentials import DAY, HOUR, MAX_PER_TYPE
from orchestrator.core.identity.users.rights import MAX_BEHIND, refuse_user_if_manager_is_stale, with_current_rights
from orchestrator.core.store import Create, Remove, kinds
from orchestrator.validation.users import check_user_name
from orchestrator.wording.users import login_status_of
from tests.support.managers.api import Api

TRUST = JobTrust(issuer="https://ci", claims={"id": "7", "ref": "v[1]*", "protected": "true"})
JOB = {"iss": "https://ci", "sub": "job", "id": 7, "ref": "v[1].2", "protected": True, "exp": DAY}
ANN = User(id="u1", spec=UserSpec(name="ann", rights=Rights(admin=True), jobs=TRUST))


@pytest.fixture
async def api() -> Api:
    made = await Api().start()
    await made.transactions.commit([Create(ANN)])
    return made


async def issue(api: Api, type_: int, expires_at: float, *, ends_at: float = 0.0, now: float = 0.0) -> str:
    token = api.ids() + api.ids()
    new = credentials.new_credential(token, ANN, type_, expires_at, ends_at)
    await api.transactions.commit(credentials.store_credential_and_drop_expired(api.snapshot, new, now))
    return token


async def use(api: Api, token: str, now: float) -> str:
    """The session's token. Empty if the login is refused."""
    try:
        login = logins.log_in_by_token(api.snapshot, token, api.ids() + api.ids(), now)
    except Unauthenticated:
        return ""
    await api.transactions.update(lambda _: login.changes)
    return login.token


async def test_a_session_lasts_while_it_is_used(api: Api) -> None:
    invitation = await issue(api, Credential.INVITATION, DAY)
    assert not await use(api, invitation, DAY)
    assert not await use(api, invitation[:25], 0)
    session = await use(api, invitation, 0)
    assert [await use(api, session, days * DAY) for days in (29, 58, 88)] == [session, session, ""]


async def test_no_use_extends_a_token_or_the_link_of_a_limited_session(api: Api) -> None:
    linked = await use(api, await issue(api, Credential.INVITATION, 300, ends_at=5 * DAY), 0)
    for token in (linked, await issue(api, Credential.TOKEN, 5 * DAY)):
        assert [await use(api, token, days * DAY) for days in (4, 5)] == [token, ""]


async def test_a_revocation_that_missed_a_new_link_is_decided_again(api: Api) -> None:
    token = await issue(api, Credential.SESSION, DAY)
    _, session = credentials.verify_token(api.snapshot, token, 0)
    await api.transactions.commit([credentials.change_that_fails_if_session_ends(api.snapshot, session.id, 0)])
    with pytest.raises(Conflict):
        await api.transactions.commit([credentials.end(session)])


async def test_a_session_that_was_revoked_meanwhile_makes_no_link(api: Api) -> None:
    token = await issue(api, Credential.SESSION, DAY)
    _, session = credentials.verify_token(api.snapshot, token, 0)
    await api.transactions.commit([credentials.end(session)])
    for session_id in (session.id, "removed"):
        with pytest.raises(Unauthenticated, match="your session has ended; ask an administrator"):
            credentials.change_that_fails_if_session_ends(api.snapshot, session_id, 0)


async def test_credentials_do_not_pile_up(api: Api) -> None:
    token = await issue(api, Credential.TOKEN, 1)
    sessions = [await issue(api, Credential.SESSION, HOUR + number) for number in range(MAX_PER_TYPE + 1)]
    assert [await use(api, each, 0) for each in (token, *sessions[:2])] == [token, "", sessions[1]]
    await issue(api, Credential.TOKEN, 50 * DAY, now=40 * DAY)
    assert len(api.snapshot.table(kinds.CREDENTIAL)) <= 3  # with those that tell the last login and what expired


async def test_lists_tell_who_can_log_in_and_who_did(api: Api) -> None:
    user = User(id=ANN.id)

    def standing(now: float) -> tuple[str, str]:
        return login_status_of(user, credentials.credential_kinds_and_last_logins(api.snapshot, now), now)[:2]

    start = api.clock.wall()
    assert standing(start) == ("none", "-")
    await issue(api, Credential.INVITATION, start + DAY, now=start)
    assert (standing(start), standing(start + DAY)) == (("invitation", "-"), ("invitation expired", "-"))
    token = await issue(api, Credential.TOKEN, start + 5 * DAY, now=start + DAY)
    await use(api, token, start + 2 * DAY)
    assert not logins.log_in_by_token(api.snapshot, token, "", start + 2 * DAY + 1).changes
    assert standing(start + 4 * DAY) == ("token", "2 days ago")
    others = credentials.new_credential(api.ids() + api.ids(), User(id="u2"), Credential.TOKEN, start + 99 * DAY)
    await api.transactions.commit(credentials.store_credential_and_drop_expired(api.snapshot, others, start + 9 * DAY))
    assert standing(start + 9 * DAY) == ("token expired", "7 days ago")


async def test_a_later_user_of_the_same_name_inherits_no_session(api: Api) -> None:
    peer = Peer("ann", Role.USER, "", session=(await issue(api, Credential.SESSION, DAY))[:25])
    assert with_current_rights(api.snapshot, peer, 0).role is Role.ADMIN
    await api.transactions.commit([Remove(kinds.USER, ANN.id), Create(User(id="u2", spec=ANN.spec))])
    with pytest.raises(Unauthenticated):
        with_current_rights(api.snapshot, peer, 0)


async def test_a_manager_that_is_behind_sends_users_elsewhere(api: Api) -> None:
    peer = Peer("ann", Role.USER, "", session="new", session_index=api.snapshot.index + 1)
    with pytest.raises(Unavailable):
        with_current_rights(api.snapshot, peer, 0)
    with pytest.raises(Unauthenticated):
        with_current_rights(api.snapshot, replace(peer, session_index=api.snapshot.index), 0)
    with pytest.raises(Unavailable):
        refuse_user_if_manager_is_stale(peer, MAX_BEHIND + 1)
    refuse_user_if_manager_is_stale(LOCAL_PEER, DAY)


async def test_a_name_from_a_provider_never_leads_to_another_user(api: Api) -> None:
    provider = IdentityProvider(id="p1", spec={"name": "corp", "groups": {"ops": Rights(admin=True)}})
    await api.transactions.commit([Create(provider)])
    found = []
    for subject, name in [
        *enumerate(("ann", "ann", "local", "swarm-manager", "\x1b[2J é", "李", "x" * 99)),
        (0, "renamed"),
    ]:
        claims = {"sub": str(subject), "preferred_username": name, "groups": "ops"}
        login = logins.log_in_by_provider(api.snapshot, provider, claims, api.ids() * 2, 0)
        await api.transactions.commit(login.changes)
        check_user_name(login.user.spec.name)
        found.append(login.user.id)
    assert found[-1] == found[0] and len({ANN.id, *found}) == len(found)


async def test_the_log_compares_an_untrusted_job_with_the_closest_user(api: Api) -> None:
    other = UserSpec(name="a", jobs=JobTrust(issuer="https://ci", claims={"id": "8", "ref": "main", "x": "y"}))
    await api.transactions.commit([Create(User(id="u2", spec=other))])
    assert logins.why_job_is_untrusted(api.snapshot, JOB) == ""
    said = logins.why_job_is_untrusted(api.snapshot, JOB | {"id": "\n" * 999})
    assert said.startswith("user 'ann' needs id='7', but") and said.isprintable() and len(said) < 200
    for issuer in (None, "", ["https://ci"]):
        assert logins.why_job_is_untrusted(api.snapshot, JOB | {"iss": issuer}).startswith("no user has")


async def test_a_job_that_two_users_trust_is_neither_and_only_the_log_names_them(api: Api) -> None:
    wider = User(id="u2", spec=UserSpec(name="ci", jobs=JobTrust(issuer="https://ci", claims={"id": "7"})))
    before = api.snapshot
    await api.transactions.commit([Create(wider)])
    with pytest.raises(
        Unauthenticated,
        match=r"^this CI job's token matches the --job-claim of several users; the leader's log names them$",
    ):
        logins.log_in_job(api.snapshot, JOB, api.ids() * 2, 0)
    assert logins.why_job_is_untrusted(api.snapshot, JOB).startswith(
        "it matches several users (ann, ci); change their --job-claim"
    )
    wider.spec.disabled = True
    disabled = before.with_changes([Create(wider)])
    assert (logins.user_for_job(disabled, JOB).id, logins.why_job_is_untrusted(disabled, JOB)) == (ANN.id, "")


async def test_a_job_needs_every_claim_and_its_token_is_remembered_beyond_its_session(api: Api) -> None:
    for wrong in ({"iss": "https://other"}, {"id": 77}, {"ref": "v1.2"}, {"protected": False}, {"exp": 1e30}):
        with pytest.raises(Unauthenticated):
            logins.log_in_job(api.snapshot, JOB | wrong, api.ids() * 2, 0)
    await api.transactions.commit(logins.log_in_job(api.snapshot, JOB, api.ids() * 2, 0).changes)
    api.clock.advance(1)  # a user's last login stays in the store anyway
    await api.transactions.commit(logins.log_in_job(api.snapshot, JOB | {"sub": "next"}, api.ids() * 2, 1).changes)
    await issue(api, Credential.TOKEN, DAY, now=5 * HOUR)
    with pytest.raises(Unauthenticated, match="used already"):
        logins.log_in_job(api.snapshot, dict(reversed(JOB.items())), api.ids() * 2, 5 * HOUR)
