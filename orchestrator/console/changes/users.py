"""Invites users, changes their rights, and ends their access."""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from swarm.basics.errors import AlreadyExists, InvalidArgument
from swarm.basics.packing import packed
from swarm.specs.https.console import login_link
from swarm.v1 import control_pb2 as control
from swarm.v1 import users_pb2 as users
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.client import lab_ports
from orchestrator.client.lockout import lockout_warnings, revocation_warnings
from orchestrator.client.login.addresses import LoginAddress
from orchestrator.client.objects import get_object
from orchestrator.client.users import find_user, login_address
from orchestrator.console.changes.plan import HOST, ConsoleChange, Form, Plan, Report, Subject
from orchestrator.console.paths import user_path
from orchestrator.validation.users import check_rights, check_user_name
from orchestrator.wording import words
from orchestrator.wording.users import change_teams, existing_user_warning, rights_of, type_word, when

if TYPE_CHECKING:
    from orchestrator.client.session import Session

ADMIN, VIEWER = "@admin", "@viewer"  # in the field `right`; otherwise it has a membership


def _grant(session: Session, rights: users.Rights, right: str) -> None:
    if right == ADMIN:
        rights.admin = True
    elif right == VIEWER:
        rights.viewer = True
    else:
        change_teams(rights, [right], "the right")
        get_object(session.control(), "team", right.partition(":")[0])  # raises NotFound
    check_rights(rights)


def _meaning(rights: users.Rights) -> Iterator[str]:
    if rights.admin:
        yield "Is an administrator, and so root on all hosts"
    if rights.viewer:
        yield "May view the whole swarm, with the logs and variables of all teams"
    for each in rights.teams:
        yield f"May {'deploy in' if each.deploy else 'view'} team {each.team}"


def _subject(session: Session, user: users.User) -> Subject[users.User]:
    request = users.ListCredentialsRequest(user=user.id)
    valid = session.managers(UsersStub).call(lambda stub: stub.ListCredentials, request).credentials
    newest = max(valid, key=lambda each: each.meta.created_index, default=None)
    facts = {
        "Rights": rights_of(user),
        "State": "disabled" if user.spec.disabled else "enabled",
        "Newest access": f"{type_word(newest.type)} {words.short_id(newest.id)}" if newest else "",
        "Last change": f"#{user.meta.version}",
    }
    return Subject("user", user.spec.name, user, facts, user_path(user.spec.name))


def _read(session: Session, reference: str) -> Subject[users.User]:
    return _subject(session, get_object(session.control(), "user", reference))


def _read_invited(session: Session, text: str) -> Subject[users.User]:
    """Reads the user to invite. A new one has only a name."""
    check_user_name(name := text.strip())
    if known := find_user(session, name):
        return _subject(session, known)
    return Subject("user", name, users.User(spec=users.UserSpec(name=name)), {}, "users")


def _invite(session: Session, user: users.User, form: Form) -> Plan:
    name, is_token = user.spec.name, form.get("type") == "token"
    spec = users.UserSpec(name=name)
    if right := form.get("right"):
        _grant(session, spec.rights, right)
    if not user.id and not right:
        raise InvalidArgument(f'there is no user "{name}"; choose the rights of a new one on the page Users')
    if user.id and right and user.spec.rights != spec.rights:
        raise AlreadyExists(f'user "{name}" exists with other rights; change them on the page of that user')
    address, cluster = login_address(session)
    lines = [*_meaning((user.spec if user.id else spec).rights)]
    lines.append(
        "The token works any number of times, for 90 days" if is_token else "The invitation works once, within 3 days"
    )
    if not user.id and cluster.spec.firewall:
        lines.append("For logins, the managers' ports 2377 and 2378 are open to all addresses")

    def invite() -> Report:
        if not user.id:
            created = control.CreateObjectRequest(kind="user", spec=packed(spec))
            session.control().call(lambda stub: stub.CreateObject, created)
        request = users.InviteRequest(user=name, reusable=is_token)
        issued = session.managers(UsersStub).call(lambda stub: stub.Invite, request)
        own = replace(address, token=issued.token)
        console = _with_port(cluster.spec.console.domain, form.get(HOST, ""))
        ways = _token_use(own) if is_token else _invitation_use(own, console)
        shown = [*ways, f"It expires {when(issued.expires_at)}. No other page shows it."]
        return Report(f"{'Token' if is_token else 'Invitation'} for {name}", shown, user_path(name))

    question = f"Create a CI token for {name}?" if is_token else f"Invite {name}?"
    return Plan(question, lines, invite, warnings=[existing_user_warning(name)] if user.id and right else [])


def _with_port(domain: str, host: str) -> str:
    """The console's domain, with the port on which the user has reached it. `host` never chooses the domain."""
    is_console = domain and re.fullmatch(rf"{re.escape(domain)}(:[0-9]{{1,5}})?", host)
    return host if is_console else lab_ports.with_port(domain)


def _token_use(address: LoginAddress) -> list[str]:
    return [f"Store this as a secret in CI: `{address}`", 'A job runs: `echo "$SWARM_TOKEN" | swarmctl user login -`']


def _invitation_use(address: LoginAddress, domain: str) -> list[str]:
    command = f"`swarmctl user login {shlex.quote(str(address))}`"
    if not domain:
        return [f"Send this command: {command}"]
    return [
        f"Send this link for the console: `{login_link(domain, address.token)}`",
        f"Or this command instead: {command}",
    ]


def _editing(session: Session, user: users.User, spec: users.UserSpec, question: str, lines: Sequence[str]) -> Plan:
    """The plan that gives the user this spec."""
    request = control.UpdateObjectRequest(kind="user", reference=user.id, spec=packed(spec), version=user.meta.version)
    warnings = lockout_warnings(session, "user", spec.name, spec)
    return Plan(
        question,
        lines,
        lambda: session.control().call(lambda stub: stub.UpdateObject, request),
        warnings=warnings,
        is_final=bool(warnings),
    )


def _add_right(session: Session, user: users.User, form: Form) -> Plan:
    spec = deepcopy(user.spec)
    _grant(session, spec.rights, form.get("right", ""))
    return _editing(session, user, spec, f"Give {spec.name} these rights?", list(_meaning(spec.rights)))


def _remove_right(session: Session, user: users.User, form: Form) -> Plan:
    spec, right = deepcopy(user.spec), form.get("right", "")
    if right == ADMIN:
        spec.rights.admin, loss = False, "the administrators"
    elif right == VIEWER:
        spec.rights.viewer, loss = False, "the viewers"
    else:
        change_teams(spec.rights, (), "", [right])
        loss = f"team {right}"
    lines = [*_meaning(spec.rights), "Open logs and terminals of the user close"]
    return _editing(session, user, spec, f"Remove {spec.name} from {loss}?", lines)


def _set_disabled(session: Session, user: users.User, _: Form, *, disabled: bool) -> Plan:
    spec = deepcopy(user.spec)
    spec.disabled = disabled
    if disabled:
        return _editing(session, user, spec, f"Disable {spec.name}?", ["All logins and calls of the user are refused"])
    lines = ["Sessions and tokens that have not expired work again", *_meaning(spec.rights)]
    return _editing(session, user, spec, f"Enable {spec.name}?", lines)


def _revoke(session: Session, user: users.User, form: Form) -> Plan:
    request = users.RevokeCredentialsRequest(user=user.id, id=form.get("id", ""))
    one = f"the session, invitation or token {words.short_id(request.id)}"
    return Plan(
        f"Revoke access of {user.spec.name}?",
        [
            f"Ends {one if request.id else 'all sessions, invitations and tokens'}",
            "The user and the user's rights stay",
        ],
        lambda: session.managers(UsersStub).call(lambda stub: stub.RevokeCredentials, request),
        warnings=revocation_warnings(session, user, request.id),
        is_final=True,
    )


def _remove(session: Session, user: users.User, _: Form) -> Plan:
    name = user.spec.name
    lines = ["The user's sessions, tokens and open streams end", "What the user has deployed keeps running"]
    if user.HasField("account"):
        lines.append(f"{name} stays as a disabled user, so that the identity provider cannot log them in again")

    def remove() -> Report:
        session.control().call(lambda stub: stub.RemoveObject, control.RemoveRequest(kind="user", reference=user.id))
        return Report(f"User {name} was {'disabled' if user.HasField('account') else 'removed'}", (), "users")

    warnings = lockout_warnings(session, "user", name, None)
    return Plan(f"Remove the user {name}?", lines, remove, warnings=warnings, is_final=True)


CHANGES: Mapping[str, ConsoleChange[users.User]] = {
    "invite": ConsoleChange(_read_invited, _invite),
    "add-right": ConsoleChange(_read, _add_right),
    "remove-right": ConsoleChange(_read, _remove_right),
    "disable": ConsoleChange(_read, partial(_set_disabled, disabled=True)),
    "enable": ConsoleChange(_read, partial(_set_disabled, disabled=False)),
    "revoke": ConsoleChange(_read, _revoke),
    "remove-user": ConsoleChange(_read, _remove),
}
