"""`swarmctl service update`."""

import os
import re
from dataclasses import dataclass
from functools import cache, partial
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.specs.scheduling.modes import MAX_REPLICAS
from swarm.specs.services import changed_spec, flags
from swarm.specs.syntax.setting import Given, SettingContext
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import output
from orchestrator.cli.images.credentials import service_login
from orchestrator.cli.images.lookups import retry_lookups
from orchestrator.cli.invocation import Service, session
from orchestrator.cli.progress.finish import DRY_RUN, finish
from orchestrator.cli.progress.flags import AcceptsEmpty, ChangeFlags, show_warnings, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import change_service, get_service, other_routes, roll_back, spec_to_change

_WITHOUT_REGISTRY = (
    "leave out --image to keep the running version, or add --no-resolve-image to let each node use its own"
)


def _percent(text: str) -> int:
    if not re.fullmatch(r"(100|[0-9]{1,2})%?", text):
        raise typer.BadParameter(f"{text!r} is not a whole percentage from 0 to 100")
    return int(text.rstrip("%"))


@dataclass
class UpdateFlags(ChangeFlags):
    """The flags of `service update` that are no settings of the service."""

    rollback: Annotated[bool, typer.Option("--rollback", help="Return to the previous revision")] = False
    canary: Annotated[
        int | None,
        typer.Option(
            "--canary",
            metavar="N",
            min=1,
            max=MAX_REPLICAS,
            help="Try the change on N more tasks, and replace none yet",
        ),
    ] = None
    canary_share: Annotated[
        int | None,
        typer.Option(
            "--canary-share",
            metavar="PERCENT",
            parser=_percent,
            help="The canary's share of the requests to the service's domains (default: by the number of tasks)",
        ),
    ] = None
    dry_run: Annotated[bool, typer.Option("--dry-run", help=DRY_RUN)] = False
    yes: AcceptsEmpty = False


@takes(UpdateFlags, flags(new=False))
def update(context: typer.Context, service: Service, *, options: UpdateFlags, given: Given) -> None:
    """Change a service.

    Only what is named changes; tasks are replaced as the service's --update-… settings say.
    """
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    if options.canary_share is not None and not options.canary:
        raise InvalidArgument("--canary-share needs --canary, the number of the canary's tasks")
    managers = session(context).control()
    if options.rollback:
        if given or options.canary:
            raise InvalidArgument(
                "--rollback returns to the task spec of the previous revision; give it without other changes"
            )
        changed = roll_back(managers, service, dry_run=options.dry_run, keeps_data=not options.yes)
    else:

        @cache
        def network_id(name: str) -> str:
            return managers.call(lambda stub: stub.GetNetwork, control.GetRequest(reference=name)).network.id

        warn_once = cache(output.warn)  # the change may be applied more than once
        setting_context = SettingContext(
            os.environ, warn=warn_once, network_id=network_id, other_routes=partial(other_routes, managers)
        )
        login = None
        if options.with_registry_auth:
            current = spec_to_change(managers, get_service(managers, service), canary=bool(options.canary))
            login = service_login(managers, changed_spec(current, given, setting_context).task.container.image)
        change = partial(
            change_service,
            managers,
            service,
            lambda spec: changed_spec(spec, given, setting_context),
            no_resolve_image=options.no_resolve_image,
            dry_run=options.dry_run,
            login=login,
            canary_tasks=options.canary or 0,
            canary_percent=options.canary_share,
            keeps_data=not options.yes,
            needs_registry=True,
        )
        changed = retry_lookups(change, _WITHOUT_REGISTRY)
    show_warnings(changed.response.warnings)
    finish(managers, service, changed, options, dry_run=options.dry_run, canary=bool(options.canary))
