"""Creates, finds and ends credentials: invitations, sessions and tokens. Pure.

A token is the id of its credential, followed by a secret. Adding a credential also removes those that have expired or
ended. But two credentials of each user always stay, for listings: the newest one, and the one of the last login.
"""

import hashlib
import hmac
from collections.abc import Iterator, Sequence

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import Unauthenticated
from swarm.basics.ids import ID_LENGTH
from swarm.identity.peers import LOG_IN_AGAIN
from swarm.v1.users_pb2 import Access, Credential, User

from orchestrator.core.store import Change, Create, Remove, Snapshot, Update, copy_of, kinds

HOUR = 3600.0
DAY = 24 * HOUR
INVITATION_VALIDITY = 3 * DAY
LINK_VALIDITY = 300.0
TOKEN_VALIDITY = 90 * DAY
JOB_VALIDITY = HOUR
IDLE_TIMEOUT = 30 * DAY  # of a session
MAX_PER_TYPE = 100  # for one user; a further credential ends the one that would expire first
USE_PRECISION = 60.0  # seconds between two records of a token's use; CI may log in many times a second
MAX_SWEPT = 500  # expired credentials that one transaction removes


def new_credential(
    token: str, user: User, type_: Credential.Type.ValueType, expires_at: float, ends_at: float = 0.0
) -> Credential:
    """The credential to store for a token. `ends_at` is 0 if a session may last as long as it is used."""
    return Credential(
        id=token[:ID_LENGTH],
        user_id=user.id,
        type=type_,
        secret_hash=_hash_of_token(token),
        expires_at=timestamp(min(expires_at, ends_at or expires_at)),
        ends_at=timestamp(ends_at) if ends_at else None,
    )


def _hash_of_token(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()


def user_of_valid_credential(snapshot: Snapshot, credential: Credential | None, now: float) -> User | None:
    """The credential's user. None if the credential has expired, or if the user was removed."""
    if credential is None or seconds_of(credential.expires_at) <= now:
        return None
    return snapshot.table(kinds.USER).get(credential.user_id)


def verify_token(snapshot: Snapshot, token: str, now: float) -> tuple[User, Credential]:
    """Returns the token's user and credential. Raises Unauthenticated if the token is unknown, expired or revoked."""
    credential = snapshot.table(kinds.CREDENTIAL).get(token[:ID_LENGTH])
    user = user_of_valid_credential(snapshot, credential, now)
    if credential is None or user is None or not hmac.compare_digest(credential.secret_hash, _hash_of_token(token)):
        raise Unauthenticated(
            "the invitation or token was used already, has expired or was revoked; ask an administrator for a new one"
        )
    return user, credential


def valid_credentials(snapshot: Snapshot, now: float) -> list[Credential]:
    """The credentials that still let a user in, in the order in which they expire."""
    valid = (each for each in snapshot.table(kinds.CREDENTIAL) if user_of_valid_credential(snapshot, each, now))
    return sorted(valid, key=lambda each: (seconds_of(each.expires_at), each.id))


def store_credential_and_drop_expired(snapshot: Snapshot, new: Credential, now: float) -> list[Change]:
    """The changes that store a new credential, and remove expired ones.

    If the user would have more than MAX_PER_TYPE of this type, those that expire first are ended."""
    kept_for_listing = {
        each.id
        for _, own in _credentials_by_user(snapshot)
        for each in (_newest_credential(own), max(own, key=_last_login_time))
    }
    useless = [
        Remove(kinds.CREDENTIAL, each.id)
        for each in snapshot.table(kinds.CREDENTIAL)
        if not user_of_valid_credential(snapshot, each, now)
        and seconds_of(each.kept_until) <= now
        and each.id not in kept_for_listing
    ]
    alike = [each for each in valid_credentials(snapshot, now) if (each.user_id, each.type) == (new.user_id, new.type)]
    return [*useless[:MAX_SWEPT], *map(end, alike[: 1 - MAX_PER_TYPE]), Create(new)]


def end(credential: Credential) -> Change:
    """The change that ends a credential by clearing its expiry.

    Unlike a removal, this update fails if another transaction has changed or ended the credential meanwhile."""
    ended = copy_of(credential)
    ended.ClearField("expires_at")
    return Update(ended)


def end_all(snapshot: Snapshot) -> list[Change]:
    """Ends all credentials that have an expiry, even expired ones, because the clock may be wrong."""
    return [end(each) for each in snapshot.table(kinds.CREDENTIAL) if each.HasField("expires_at")]


def change_that_fails_if_session_ends(snapshot: Snapshot, session_id: str, now: float) -> Change:
    """A change that writes the session back unchanged, so that its transaction fails if the session is revoked meanwhile.

    So a session cannot create a login link while it is being revoked. Raises Unauthenticated if it has already ended."""
    session = snapshot.table(kinds.CREDENTIAL).get(session_id)
    if session is None or not user_of_valid_credential(snapshot, session, now):
        raise Unauthenticated(f"your session has ended; {LOG_IN_AGAIN}")
    return Update(copy_of(session))


def credential_after_use(credential: Credential, now: float) -> Credential:
    """The credential as it must be stored after a use, or the same object if nothing changes.

    A session gets a later expiry. A token gets the time of its use."""
    if credential.type != Credential.TOKEN:
        return extend_session(credential, now)
    if now < seconds_of(credential.used_at) + USE_PRECISION:
        return credential
    used = copy_of(credential)
    used.used_at.CopyFrom(timestamp(now))
    return used


def extend_session(credential: Credential, now: float) -> Credential:
    """The session with its expiry moved to IDLE_TIMEOUT from now, but not beyond its `ends_at`.

    The same object is returned if the expiry would move by less than a day, or if the credential is no session."""
    until = min(now + IDLE_TIMEOUT, seconds_of(credential.ends_at) or float("inf"))
    if credential.type != Credential.SESSION or until < seconds_of(credential.expires_at) + DAY:
        return credential
    longer = copy_of(credential)
    longer.expires_at.CopyFrom(timestamp(until))
    return longer


def credential_kinds_and_last_logins(snapshot: Snapshot, now: float) -> dict[str, Access]:
    """For each user who has credentials, by user id: the types of the valid ones, and the time of the last login.

    If the user's newest credential has expired, its type is reported too."""
    found = {}
    for user_id, own in _credentials_by_user(snapshot):
        newest, last_login = _newest_credential(own), max(map(_last_login_time, own))
        found[user_id] = Access(
            valid=sorted({each.type for each in own if seconds_of(each.expires_at) > now}),
            expired=newest.type if 0 < seconds_of(newest.expires_at) <= now else Credential.TYPE_UNSPECIFIED,
            last_login_at=timestamp(last_login) if last_login else None,
        )
    return found


def _credentials_by_user(snapshot: Snapshot) -> Iterator[tuple[str, list[Credential]]]:
    """The id of each user that exists, with the user's credentials."""
    found: dict[str, list[Credential]] = {}
    for each in snapshot.table(kinds.CREDENTIAL):
        found.setdefault(each.user_id, []).append(each)
    return (pair for pair in found.items() if pair[0] in snapshot.table(kinds.USER))


def _newest_credential(own: Sequence[Credential]) -> Credential:
    return max(own, key=lambda each: (each.meta.created_index, each.id))


def _last_login_time(credential: Credential) -> float:
    """When the credential was last used to log in, or 0 if it never was."""
    is_session = credential.type in (Credential.SESSION, Credential.JOB)
    return seconds_of(credential.meta.created_at if is_session else credential.used_at)
