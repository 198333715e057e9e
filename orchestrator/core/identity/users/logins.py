"""Decides which user a login is for, and what the store must record. Pure.

The caller has already verified the claims of OIDC tokens. The argument `token` is always a newly generated token, for
the session that the login may create.

A user *trusts* a CI job if the job's OIDC token matches the user's `--job-issuer` and `--job-claim`. The job may then log in
as that user.
"""

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import InvalidArgument, PermissionDenied, Unauthenticated
from swarm.basics.ids import ID_LENGTH, format_id
from swarm.basics.names import some_of
from swarm.v1.users_pb2 import Credential, IdentityProvider, JobTrust, ProviderAccount, User, UserSpec

from orchestrator.core.identity.users import credentials
from orchestrator.core.identity.users.credentials import DAY, HOUR, IDLE_TIMEOUT, JOB_VALIDITY, new_credential
from orchestrator.core.identity.users.rights import granted_rights, users_of
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, kinds
from orchestrator.validation.users import NAME_CHARACTERS, check_user_name

type Claims = Mapping[str, Any]
MAX_JOB_TOKEN_VALIDITY = 31 * DAY  # the store remembers a token until it expires
MAX_QUOTED = 100  # characters of a claim in a message


class Login(NamedTuple):
    user: User
    session: Credential
    token: str
    changes: Sequence[Change]
    how: str  # for the audit log; empty for a renewal


def log_in_by_token(snapshot: Snapshot, presented: str, token: str, now: float) -> Login:
    """Logs a user in with `presented`: the token of an invitation, of a session, or an API token.

    Raises Unauthenticated."""
    user, credential = credentials.verify_token(snapshot, presented, now)
    if credential.type == Credential.INVITATION:
        session = new_credential(token, user, Credential.SESSION, now + IDLE_TIMEOUT, seconds_of(credential.ends_at))
        changes = [credentials.end(credential), *credentials.store_credential_and_drop_expired(snapshot, session, now)]
        return Login(user, session, token, changes, "invitation")
    session = credentials.credential_after_use(credential, now)
    how = "token" if session.type == Credential.TOKEN else ""
    return Login(user, session, presented, [] if session is credential else [Update(session)], how)


def log_in_idempotently(snapshot: Snapshot, presented: str, attempt: str, now: float) -> Login:
    """Logs a user in with the token `presented`, so that the client can retry.

    `attempt` is a secret that the client chooses. A retry with the same one gets the same session. Raises Unauthenticated."""
    token = _hash_to_id(["id", presented, attempt]) + _hash_to_id(["secret", presented, attempt])
    is_repeat = token[:ID_LENGTH] in snapshot.table(kinds.CREDENTIAL)
    return log_in_by_token(snapshot, token if is_repeat else presented, token, now)


def groups_claim(provider: IdentityProvider) -> str:
    return provider.spec.groups_claim or "groups"


def needed_claims(provider: IdentityProvider) -> set[str]:
    """The names of the claims from which the groups of the provider's users, and so their rights, are determined."""
    claim = groups_claim(provider)
    return {claim, "email_verified"} if claim == "email" else {claim}


def _is_group_an_unverified_email(provider: IdentityProvider, claims: Claims) -> bool:
    """Whether the user's group is an email address that the provider has not verified.

    Users may type any address at the provider. Some providers never send `email_verified`, and some send it as text."""
    return groups_claim(provider) == "email" and claims.get("email_verified", True) not in (True, "true")


def _claimed_groups(provider: IdentityProvider, claims: Claims) -> list[Any]:
    claimed = claims.get(groups_claim(provider))
    if not claimed or _is_group_an_unverified_email(provider, claims):
        return []
    return claimed if isinstance(claimed, list) else [claimed]


def _account_from_claims(provider: IdentityProvider, claims: Claims) -> ProviderAccount:
    """The account that the claims describe, with only the groups that have rights here. A user may be in thousands."""
    groups = _claimed_groups(provider, claims)
    mapped = sorted(group for group in provider.spec.groups if group in groups)
    return ProviderAccount(provider_id=provider.id, subject=claims["sub"], groups=mapped)


def _stored_user_for_claims(snapshot: Snapshot, provider: IdentityProvider, claims: Claims) -> User | None:
    return next((user for user in users_of(snapshot, provider) if user.account.subject == claims["sub"]), None)


def changes_to_update_user_groups(snapshot: Snapshot, provider: IdentityProvider, claims: Claims) -> list[Change]:
    """The change that stores the groups that the provider now reports for a known user.

    Commit it in its own transaction. If the user has lost a group, earlier sessions then lose its rights even if this
    login is refused."""
    user, account = _stored_user_for_claims(snapshot, provider, claims), _account_from_claims(provider, claims)
    if user is None or user.account == account:
        return []
    changed = copy_of(user)
    changed.account.CopyFrom(account)
    return [Update(changed)]


def disable_user_and_end_credentials(snapshot: Snapshot, user: User) -> list[Change]:
    """Disables the user, removes the user's own rights, and ends all sessions and tokens. Rights from groups stay."""
    changed = copy_of(user)
    changed.spec.CopyFrom(UserSpec(name=user.spec.name, labels=user.spec.labels, disabled=True))
    own = (each for each in snapshot.table(kinds.CREDENTIAL) if each.user_id == user.id and each.HasField("expires_at"))
    return [Update(changed), *map(credentials.end, own)]


def log_in_by_provider(snapshot: Snapshot, provider: IdentityProvider, claims: Claims, token: str, now: float) -> Login:
    """Logs a user in with the claims of an identity provider, and creates the user at the first login.

    Raises PermissionDenied if the user would have no rights."""
    user = _stored_user_for_claims(snapshot, provider, claims)
    created = []
    if user is None:
        name = _unused_user_name(snapshot, provider, claims)
        user = User(id=_hash_to_id(token), spec=UserSpec(name=name), account=_account_from_claims(provider, claims))
        created.append(Create(user))
    if not any(each.admin or each.viewer or each.teams for each in granted_rights(snapshot, user)):
        reason = _why_no_rights(provider, claims)
        raise PermissionDenied(
            f'{user.spec.name!r} {reason}; ask an administrator to check the groups of provider "{provider.spec.name}"'
        )
    ends_at = now + (seconds_of(provider.spec.session_duration) or DAY)
    session = new_credential(token, user, Credential.SESSION, ends_at, ends_at)
    return Login(
        user, session, token, [*created, *credentials.store_credential_and_drop_expired(snapshot, session, now)], "oidc"
    )


def _why_no_rights(provider: IdentityProvider, claims: Claims) -> str:
    """Explains why a user has no rights. The text quotes only the user's own claims, and none of the swarm's settings."""
    claim = groups_claim(provider)
    if claim not in claims:
        return (
            f'has no claim "{claim}" (the provider sent only {some_of([_quoted(name) for name in sorted(claims)], 30)})'
        )
    if _is_group_an_unverified_email(provider, claims):
        return "has an email address that the provider has not verified"
    groups = some_of([_quoted(group) for group in _claimed_groups(provider, claims)], 20)
    return f"is in no group that has rights here (the provider sent {groups or 'none'})"


def _quoted(value: object) -> str:
    return repr(value)[:MAX_QUOTED]


def _unused_user_name(snapshot: Snapshot, provider: IdentityProvider, claims: Claims) -> str:
    """A name for a provider's new user.

    Users may choose their names at the provider, so a name that is taken gets a suffix."""
    wanted = (claims.get(key) for key in (provider.spec.name_claim, "preferred_username", "email", "sub"))
    claimed = next(each for each in wanted if each and isinstance(each, str))
    name = re.sub(f"[^{NAME_CHARACTERS}]+", "-", claimed).strip("_.@+-")[:56] or "user"
    with suppress(InvalidArgument):
        check_user_name(name)
        if snapshot.table(kinds.USER).by_name(name) is None:
            return name
    return f"{name}-{_hash_to_id([provider.id, claims['sub']])[-6:]}"


def user_for_job(snapshot: Snapshot, claims: Claims) -> User:
    """The user that a CI job with these claims logs in as. Raises Unauthenticated."""
    users = _users_trusting_job(snapshot, claims)
    if not users:
        raise Unauthenticated(
            "no user's --job-issuer and --job-claim match this CI job's token; the leader's log says what differs"
        )
    if len(users) > 1:
        raise Unauthenticated(
            "this CI job's token matches the --job-claim of several users; the leader's log names them"
        )
    return users[0]


def _users_trusting_job(snapshot: Snapshot, claims: Claims) -> list[User]:
    return [
        user
        for user in snapshot.table(kinds.USER)
        if not user.spec.disabled and _is_job_trusted(user.spec.jobs, claims)
    ]


def _is_job_trusted(trust: JobTrust, claims: Claims) -> bool:
    return bool(trust.issuer) and claims.get("iss") == trust.issuer and not _mismatched_claims(trust, claims)


def _mismatched_claims(trust: JobTrust, claims: Claims) -> list[str]:
    return sorted(
        name for name in trust.claims if name not in claims or not _claim_matches(claims[name], trust.claims[name])
    )


def why_job_is_untrusted(snapshot: Snapshot, claims: Claims) -> str:
    """Explains why a CI job with these claims cannot log in. Empty if it can.

    The claims are compared with the `--job-claim` values of the user with the fewest mismatches. Only administrators may see
    the result, because it quotes those values and anybody can send a token."""
    if len(names := sorted(user.spec.name for user in _users_trusting_job(snapshot, claims))) > 1:
        return (
            f"it matches several users ({some_of(names)}); change their --job-claim so that each job matches only one"
        )
    issuer = claims.get("iss")
    specs = [user.spec for user in snapshot.table(kinds.USER) if issuer and user.spec.jobs.issuer == issuer]
    if not specs:
        return f"no user has the --job-issuer {_quoted(issuer)}"
    closest = min(specs, key=lambda spec: (len(_mismatched_claims(spec.jobs, claims)), spec.disabled, spec.name))
    differences = [
        f"{name}={closest.jobs.claims[name]!r}, but the token has {_quoted(claims[name]) if name in claims else 'none'}"
        for name in _mismatched_claims(closest.jobs, claims)
    ]
    if differences:
        return f"user {closest.name!r} needs {'; '.join(differences)}"
    return f"user {closest.name!r} is disabled" if closest.disabled else ""


def _claim_matches(value: Any, pattern: str) -> bool:
    """Whether a claim's value matches the pattern, in which only `*` is special."""
    return fnmatchcase(value if isinstance(value, str) else json.dumps(value), re.sub(r"[?\[]", r"[\g<0>]", pattern))


def log_in_job(snapshot: Snapshot, claims: Claims, token: str, now: float) -> Login:
    """Logs a CI job in with the claims of its OIDC token.

    Raises Unauthenticated unless exactly one user trusts the job, and the OIDC token is unused and expires within 31 days.
    The session's id is a hash of the claims, so an OIDC token works only once, even if it is encoded differently."""
    user, session_id = user_for_job(snapshot, claims), _hash_to_id(claims)
    if session_id in snapshot.table(kinds.CREDENTIAL):
        raise Unauthenticated("the job's token was used already; request a new one for each login")
    if not claims["exp"] < now + MAX_JOB_TOKEN_VALIDITY:
        raise Unauthenticated("the job's token is valid for more than 31 days; request one that expires sooner")
    token = session_id + token[ID_LENGTH:]
    session = new_credential(token, user, Credential.JOB, now + JOB_VALIDITY)
    session.kept_until.CopyFrom(timestamp(claims["exp"] + HOUR))  # clocks differ
    return Login(
        user,
        session,
        token,
        credentials.store_credential_and_drop_expired(snapshot, session, now),
        f"job {claims['sub'][:200]}",
    )


def _hash_to_id(value: object) -> str:
    return format_id(int.from_bytes(hashlib.sha256(json.dumps(value, sort_keys=True).encode()).digest()[:16]))
