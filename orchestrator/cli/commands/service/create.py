"""`swarmctl service create`: turns the flags into a spec, sends it to a manager, and waits until the tasks run."""

from itertools import count
from typing import Annotated

import typer
from swarm.basics.errors import AlreadyExists
from swarm.specs.services import flags, new_spec
from swarm.specs.syntax.setting import Given
from swarm.v1 import control_pb2 as control

from orchestrator.cli import completion
from orchestrator.cli.flags.setting_context import user_context
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.routes import note_routes
from orchestrator.cli.images.credentials import service_login
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.progress.flags import ChangeFlags, show_warnings, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import RESOLVE_TIMEOUT, list_services, other_routes
lazy from orchestrator.cli.progress import wait


@takes(ChangeFlags, flags(new=True))
def create(
    context: typer.Context,
    image: Annotated[
        str, typer.Argument(metavar="IMAGE", help="Image of the tasks", autocompletion=completion.names_of("image"))
    ],
    command: Annotated[
        list[str] | None, typer.Argument(metavar="[COMMAND] [ARG]…", help="Replaces the image's command")
    ] = None,
    *,
    options: ChangeFlags,
    given: Given,
) -> None:
    """Create a service.

    Flags come before IMAGE; what follows it belongs to the container.
    """
    setting_context = user_context()._replace(other_routes=lambda spec: other_routes(session(context).control(), spec))
    spec = new_spec(image, command or (), given, setting_context)
    seconds = wait_seconds(options)
    managers = session(context).control()
    login = service_login(managers, image) if options.with_registry_auth else None
    request = control.CreateServiceRequest(spec=spec, no_resolve_image=options.no_resolve_image, login=login)
    try:
        response = managers.call(lambda stub: stub.CreateService, request, timeout=RESOLVE_TIMEOUT)
    except AlreadyExists:
        if "name" in given or not _rename(managers, request):
            raise
        response = managers.call(lambda stub: stub.CreateService, request, timeout=RESOLVE_TIMEOUT)
    show_warnings(response.warnings)
    output.line(response.service.id)
    if not options.quiet:
        note_routes(response.service.spec)
    if not options.detach:
        wait.wait(managers, response.service, quiet=options.quiet, timeout=seconds)


def _rename(managers: Managers, request: control.CreateServiceRequest) -> bool:
    """Numbers the name that came from the image, as in `busybox-2`. False if that name is free, so something else is taken."""
    taken = {service.spec.name for service in list_services(managers)}
    name = request.spec.name
    if name not in taken:
        return False
    request.spec.name = next(free for number in count(2) if (free := f"{name}-{number}") not in taken)
    request.request_id = ""  # the changed request needs a new id
    return True
