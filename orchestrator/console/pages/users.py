"""The list of users, and the page of one with the user's rights, sessions, invitations and tokens. Pure."""

from collections.abc import Iterator, Sequence

from swarm.v1.teams_pb2 import TeamSpec
from swarm.v1.users_pb2 import Credential, User

from orchestrator.console.changes.users import ADMIN, VIEWER
from orchestrator.console.health import BAD, GOOD
from orchestrator.console.markup import Markup, Page, Region, breakable, tag
from orchestrator.console.pages.parts import Row, above, age, block, facts, form, heading, pill, table, team_link
from orchestrator.console.paths import user_path
from orchestrator.console.people import Users
from orchestrator.wording import words
from orchestrator.wording.users import login_status_of, rights_of, type_word, when


def users_page(found: Users) -> Page:
    return Page(
        "Users",
        (
            heading(tag("h1", "Users"), invitation_form(found.teams, admin=True)),
            user_table(found.users, found, "There is no user. Invite the first one."),
        ),
    )


def user_table(users: Sequence[User], found: Users, nothing: str) -> Region:
    def row(user: User) -> Row:
        name = tag("a", tag("strong", breakable(user.spec.name)), href=user_path(user.spec.name))
        return Row(
            (name, rights_of(user), _access(user, found), login_status_of(user, found.access, found.now).last_login)
        )

    return table("users", ("User", "Rights", "Access", "Last login"), {user.id: row(user) for user in users}, nothing)


def _access(user: User, found: Users) -> Markup | None:
    standing = login_status_of(user, found.access, found.now)
    return pill(BAD if standing.is_locked_out else GOOD, standing.ways) if standing.ways else None


def invitation_form(teams: Sequence[TeamSpec], *, admin: bool) -> Markup:
    types = (tag("option", "A person", value="invitation"), tag("option", "CI token", value="token"))
    return tag(
        "form",
        tag("input", type="hidden", name="change", value="invite"),
        tag("input", name="of", required=True, size=14, placeholder="Name", aria_label="Name", autocapitalize="none"),
        _choice_of_right(teams, admin=admin),
        tag("select", types, name="type", aria_label="For"),
        tag("button", "Invite…"),
        action="change",
    )


def _choice_of_right(teams: Sequence[TeamSpec], *, admin: bool) -> Markup:
    """The list from which to choose a user's rights.

    Nothing is chosen at first, so that nobody grants a right by accident."""
    options = {"": "Rights"}
    for team in teams:
        options |= {team.name: f"Deploy in {team.name}", f"{team.name}:view": f"View {team.name}"}
    if admin:
        options |= {VIEWER: "View the whole swarm", ADMIN: "Administrator"}
    choices = (tag("option", text, value=value) for value, text in options.items())
    return tag("select", choices, name="right", required=True, aria_label="Rights")


def user_page(user: User, credentials: Sequence[Credential], found: Users) -> Page:
    name = user.spec.name
    known = (
        ("Access", _access(user, found)),
        ("Last login", login_status_of(user, found.access, found.now).last_login),
        ("Groups", ", ".join(user.account.groups)),
        ("CI issuer", user.spec.jobs.issuer),
        *(("CI claims", f"{key}={value}") for key, value in sorted(user.spec.jobs.claims.items())),
    )
    grant = form("add-right", user.id, "Add…", _choice_of_right(found.teams, admin=True))
    rows = {each.id: _credential(user, each, found.now) for each in credentials}
    return Page(
        name,
        (
            block("title", heading((above(("Users", "users")), tag("h1", name)), _actions(user))),
            block("known", facts(pair for pair in known if pair[1])),
            heading(tag("h2", "Rights"), grant),
            table(
                "rights", ("Team", "May", ""), dict(_rights(user)), "The user has no rights besides those of groups."
            ),
            heading(tag("h2", "Sessions, invitations and tokens"), form("revoke", user.id, "Revoke all…")),
            table("credentials", ("Type", "ID", "Created", "Expires", ""), rows, "None is valid."),
        ),
    )


def _actions(user: User) -> Iterator[Markup]:
    if not user.spec.disabled and not user.HasField("account"):
        yield form("invite", user.spec.name, "Invite again…")
        yield form("invite", user.spec.name, "New CI token…", type="token")
    yield form("enable", user.id, "Enable…") if user.spec.disabled else form("disable", user.id, "Disable…")
    yield form("remove-user", user.id, "Remove…")


def _rights(user: User) -> Iterator[tuple[str, Row]]:
    if user.spec.rights.admin:
        yield ADMIN, Row(("All", "administer the swarm", form("remove-right", user.id, "Remove…", right=ADMIN)))
    if user.spec.rights.viewer:
        yield VIEWER, Row(("All", "view", form("remove-right", user.id, "Remove…", right=VIEWER)))
    for each in user.spec.rights.teams:
        remove = form("remove-right", user.id, "Remove…", right=each.team)
        yield each.team, Row((team_link(each.team), "deploy" if each.deploy else "view", remove))


def _credential(user: User, credential: Credential, now: float) -> Row:
    cells = (
        tag("strong", type_word(credential.type)),
        tag("code", words.short_id(credential.id)),
        age(credential.meta.created_at, now),
        when(credential.expires_at),
        form("revoke", user.id, "Revoke…", id=credential.id),
    )
    return Row(cells)
