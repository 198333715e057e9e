"""`swarmctl service history | diff`."""

from typing import Annotated

import typer
from swarm.basics.errors import NotFound
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.formatting.spec_diff import print_differences
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import Service, reading, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import network_names
from orchestrator.wording import words
from orchestrator.wording.spec_diff import differences, replaced_by, task_spec

COLUMNS = ("REVISION", "CREATED", "OUTCOME", "STATE", "IMAGE", "DIGEST", "CHANGES")
OUTCOMES = {True: "served", False: "not served", None: ""}


@takes(SwarmListOptions)
def history(context: typer.Context, service: Service, *, options: SwarmListOptions) -> None:
    """List the revisions of a service: its earlier task specs, newest first."""
    managers = reading(context, options.stale)
    response = managers.call(lambda stub: stub.ListRevisions, control.GetRequest(reference=service))
    states = {response.previous_id: "previous", **dict.fromkeys(response.rolled_back_ids, "rolled back")}
    states |= {response.rollback_id: "previous", response.current_id: "current", response.canary_id: "canary"}

    def row(revision: types.ServiceRevision) -> list[str | Cell]:
        before = replaced_by(revision, response.revisions)
        changed = [] if before is None else differences(task_spec(before), task_spec(revision), {})
        state = states.get(revision.id, "")
        return [
            str(revision.number),
            words.ago(output.since(revision.meta.created_at)),
            OUTCOMES[response.served.get(revision.id)],
            Cell(state, "green" if state == "current" else ""),
            revision.spec.task.container.image,
            words.short_hash(revision.spec.task.container.image_digest, whole=options.no_trunc),
            ", ".join(difference.title for difference in changed),
        ]

    output.print_list(
        options,
        COLUMNS,
        response.revisions,
        row=row,
        identity=lambda revision: str(revision.number),
        document=as_json,
    )


Revision = Annotated[int | None, typer.Argument(metavar="[REVISION]", min=1, help="As `service history` shows it")]


def diff(context: typer.Context, service: Service, first: Revision = None, second: Revision = None) -> None:
    """Show what differs between two revisions of a service.

    By default the previous and the current one, or the current one and the canary;
    with one number that one and the current one.
    """
    managers = session(context).control()
    response = managers.call(lambda stub: stub.ListRevisions, control.GetRequest(reference=service))
    by_number = {revision.number: revision for revision in response.revisions}
    by_id = {revision.id: revision for revision in response.revisions}

    def numbered(number: int) -> types.ServiceRevision:
        if number not in by_number:
            known = ", ".join(str(known) for known in sorted(by_number))
            raise NotFound(f"service {service} has no revision {number}; it has {known}")
        return by_number[number]

    if first is None and response.canary_id:
        first, second = by_id[response.current_id].number, by_id[response.canary_id].number
    others = [revision for revision in response.revisions if revision.id != response.current_id]
    old = by_id.get(response.previous_id, next(iter(others), None)) if first is None else numbered(first)
    if old is None:
        raise NotFound(f"service {service} has only one revision: its tasks were never changed")
    new = by_id[response.current_id] if second is None else numbered(second)
    print_differences(task_spec(old), task_spec(new), network_names(managers))
