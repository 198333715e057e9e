"""All changes, by the names that forms give them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarm.basics.errors import InvalidArgument

from orchestrator.console.changes import nodes, secrets, services, stacks, users
from orchestrator.console.changes.effect import Effect, Form

if TYPE_CHECKING:
    from orchestrator.client.session import Session

CHANGES = {**services.CHANGES, **stacks.CHANGES, **nodes.CHANGES, **secrets.CHANGES, **users.CHANGES}


def effect_of(session: Session, form: Form, *, dry_run: bool) -> Effect:
    """Makes the change that the form describes. Raises InvalidArgument if the form is malformed, and the managers' errors."""
    change = CHANGES.get(form.get("change", ""))
    if change is None or not form.get("of"):
        raise InvalidArgument("this form is incomplete; go back and try again")
    return change(session, form, dry_run)
