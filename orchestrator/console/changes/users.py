"""Invites users, changes their rights, and ends their access."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from swarm.basics.errors import AlreadyExists, InvalidArgument
from swarm.basics.packing import packed
from swarm.specs.https.console import login_link
from swarm.v1 import control_pb2 as control
from swarm.v1 import users_pb2 as users
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.client.login.addresses import LoginAddress
from orchestrator.client.objects import change_object, get_object
from orchestrator.client.users import find_user, login_address
from orchestrator.console.changes.effect import Change, Effect, Form, Report
from orchestrator.console.paths import user_path
from orchestrator.wording.users import change_teams, when

if TYPE_CHECKING:
    from orchestrator.client.session import Session

ADMIN = "@admin"  # in the field `right`; otherwise it has a membership


def _grant(rights: users.Rights, right: str) -> None:
    if right == ADMIN:
        rights.admin = True
    else:
        change_teams(rights, [right], "the right")


def _meaning(rights: users.Rights) -> Iterator[str]:
    if rights.admin:
        yield "Is an administrator, and so root on all hosts"
    for each in rights.teams:
        yield f"May {'deploy in' if each.deploy else 'view'} team {each.team}"


def _invite(session: Session, form: Form, dry_run: bool) -> Effect:
    name, is_token = form["of"].strip(), form.get("type") == "token"
    known, spec = find_user(session, name), users.UserSpec(name=name)
    if right := form.get("right"):
        _grant(spec.rights, right)
    if known is None and not right:
        raise InvalidArgument(f'there is no user "{name}"; choose the rights of a new one on the page Users')
    if known is not None and right and known.rights != spec.rights:
        raise AlreadyExists(f'user "{name}" exists with other rights; change them on the page of that user')
    address, cluster = login_address(session)
    lines = [*_meaning((known or spec).rights)]
    lines.append(
        "The token works any number of times, for 90 days" if is_token else "The invitation works once, within 3 days"
    )
    if known is None and cluster.spec.firewall:
        lines.append("For logins, the managers' ports 2377 and 2378 are open to all addresses")
    report = None
    if not dry_run:
        if known is None:
            created = control.CreateObjectRequest(kind="user", spec=packed(spec))
            session.control().call(lambda stub: stub.CreateObject, created)
        issued = session.managers(UsersStub).call(
            lambda stub: stub.Invite, users.InviteRequest(user=name, reusable=is_token)
        )
        address = replace(address, token=issued.token)
        ways = _token_use(address) if is_token else _invitation_use(address, cluster.spec.console.domain)
        shown = [*ways, f"It expires {when(issued.expires_at)}. No page shows it again."]
        report = Report(f"{'Token' if is_token else 'Invitation'} for {name}", shown, user_path(name))
    question = f"Create a CI token for {name}?" if is_token else f"Invite {name}?"
    return Effect(question, lines, "users" if known is None else user_path(name), report=report)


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


def _edited(session: Session, form: Form, dry_run: bool, edit: Callable[[users.UserSpec], None]) -> users.UserSpec:
    """The user's spec after the change."""
    managers = session.control()
    user: users.User = get_object(managers, "user", form["of"])
    edit(user.spec)
    if not dry_run:
        change_object(managers, "user", user.id, edit)
    return user.spec


def _add_right(session: Session, form: Form, dry_run: bool) -> Effect:
    spec = _edited(session, form, dry_run, lambda spec: _grant(spec.rights, form.get("right", "")))
    return Effect(f"Give {spec.name} these rights?", list(_meaning(spec.rights)), user_path(spec.name))


def _remove_right(session: Session, form: Form, dry_run: bool) -> Effect:
    right = form.get("right", "")

    def edit(spec: users.UserSpec) -> None:
        if right == ADMIN:
            spec.rights.admin = False
        else:
            change_teams(spec.rights, (), "", [right])

    spec = _edited(session, form, dry_run, edit)
    loss = "the administrators" if right == ADMIN else f"team {right}"
    lines = [*_meaning(spec.rights), "Open logs and terminals of the user close"]
    return Effect(f"Remove {spec.name} from {loss}?", lines, user_path(spec.name))


def _set_disabled(session: Session, form: Form, dry_run: bool, *, disabled: bool) -> Effect:
    spec = _edited(session, form, dry_run, lambda spec: setattr(spec, "disabled", disabled))
    if disabled:
        return Effect(f"Disable {spec.name}?", ["All logins and calls of the user are refused"], user_path(spec.name))
    lines = ["Sessions and tokens that have not expired work again", *_meaning(spec.rights)]
    return Effect(f"Enable {spec.name}?", lines, user_path(spec.name))


def _revoke(session: Session, form: Form, dry_run: bool) -> Effect:
    user, id_ = get_object(session.control(), "user", form["of"]), form.get("id", "")
    if not dry_run:
        request = users.RevokeCredentialsRequest(user=user.id, id=id_)
        session.managers(UsersStub).call(lambda stub: stub.RevokeCredentials, request)
    ended = f"the session, invitation or token {id_[:12]}" if id_ else "all sessions, invitations and tokens"
    lines = [f"Ends {ended}", "The user and the user's rights stay"]
    return Effect(f"Revoke access of {user.spec.name}?", lines, user_path(user.spec.name), is_final=True)


def _remove(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    user = get_object(managers, "user", form["of"])
    name = user.spec.name
    lines = ["The user's sessions, tokens and open streams end", "What the user has deployed keeps running"]
    if user.HasField("account"):
        lines.append(f"{name} stays as a disabled user, so that the identity provider cannot log them in again")
    report = None
    if not dry_run:
        managers.call(lambda stub: stub.RemoveObject, control.RemoveRequest(kind="user", reference=user.id))
        report = Report(f"User {name} was {'disabled' if user.HasField('account') else 'removed'}", (), "users")
    return Effect(f"Remove the user {name}?", lines, user_path(name), is_final=True, report=report)


CHANGES: Mapping[str, Change] = {
    "invite": _invite,
    "add-right": _add_right,
    "remove-right": _remove_right,
    "disable": partial(_set_disabled, disabled=True),
    "enable": partial(_set_disabled, disabled=False),
    "revoke": _revoke,
    "remove-user": _remove,
}
