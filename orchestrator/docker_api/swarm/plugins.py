"""The endpoints of managed plugins. Unlike Docker's, they change all nodes, so only managers serve them."""

from dataclasses import replace

from swarm.basics.errors import (
    FailedPrecondition,
    InvalidArgument,
    ManagerLocked,
    NotFound,
    NotManager,
    SwarmError,
)
from swarm.http.messages import Document
from swarm.specs.images.plugins import START_TIMEOUT, failure
from swarm.v1 import plugins_pb2 as plugins
from swarm.v1.control_pb2 import RemoveRequest

from orchestrator.docker.loose import read_array
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker.plugins import as_docker, shown_plugin
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes, document_of, error_response

routes = HttpRoutes()
CALL_TIMEOUT = 90.0  # seconds; the managers ask the registry and the nodes


@routes.add("GET", "/plugins")
async def list_plugins(call: Call) -> list[Json]:
    filters = call.filters(("capability", "enabled"))
    try:
        found = (await call.managers.control.ListPlugins(plugins.ListPluginsRequest())).plugins
    except SwarmError as error:
        if _has_none(error):
            return []
        raise
    if "volumedriver" not in filters.get("capability", ["volumedriver"]):
        return []
    states = filters.get("enabled", ["true", "false"])
    return [shown_plugin(each.plugin) for each in found if str(each.plugin.spec.enabled).lower() in states]


@routes.add("GET", "/plugins/privileges")
async def privileges(call: Call) -> object:
    request = plugins.CheckPluginRequest(image=call.query.get("remote") or "")
    return as_docker((await call.managers.control.CheckPlugin(request, timeout=CALL_TIMEOUT)).privileges)


@routes.add("GET", "/plugins/{image}/json")
async def inspect(call: Call) -> Json:
    """Shows a plugin. `docker inspect` asks here for any name, and continues only after a 404."""
    try:
        return shown_plugin(
            (await call.managers.control.GetPlugin(plugins.GetPluginRequest(reference=call.name))).plugin
        )
    except SwarmError as error:
        if not _has_none(error):
            raise
        raise NotFound(f'plugin "{call.name}" not found: {error}') from error


@routes.add("POST", "/plugins/pull")
async def install(call: Call) -> Document:
    request = plugins.InstallPluginRequest(
        image=_remote(call), alias=call.query.get("name") or "", granted=await _granted(call)
    )
    return _progress(await call.managers.control.InstallPlugin(request, timeout=CALL_TIMEOUT))


@routes.add("POST", "/plugins/{image}/upgrade")
async def upgrade(call: Call) -> Document:
    return _progress(
        await _update(call, plugins.UpdatePluginRequest(image=_remote(call), granted=await _granted(call)))
    )


@routes.add("POST", "/plugins/{image}/set", status=204)
async def set_(call: Call) -> None:
    with parsing("the settings"):
        settings = dict(each.partition("=")[::2] for each in read_array(await call.content()))
        request = plugins.UpdatePluginRequest(settings=settings)
    await _update(call, request)


@routes.add("POST", "/plugins/{image}/enable")
async def enable(call: Call) -> None:
    await _update(call, plugins.UpdatePluginRequest(enabled=True))


@routes.add("POST", "/plugins/{image}/disable")
async def disable(call: Call) -> None:
    await _update(call, plugins.UpdatePluginRequest(enabled=False, force=call.flag("force")))


@routes.add("DELETE", "/plugins/{image}")
async def remove(call: Call) -> None:
    request = RemoveRequest(reference=call.name, force=call.flag("force"))
    await call.managers.control.RemovePlugin(request, timeout=CALL_TIMEOUT)


@routes.add("POST", "/plugins/create")
@routes.add("POST", "/plugins/{image}/push")
async def publish(call: Call) -> Document:
    return error_response(501, "a swarm installs plugins from registries; create and push them with Docker")


async def _update(call: Call, request: plugins.UpdatePluginRequest) -> plugins.ChangedPlugin:
    """Waits until the nodes have applied the change."""
    request.reference = call.name
    changed = await call.managers.control.UpdatePlugin(request, timeout=CALL_TIMEOUT)
    wanted = plugins.GetPluginRequest(reference=changed.name, wait_seconds=START_TIMEOUT)
    if problem := failure(await call.managers.control.GetPlugin(wanted, timeout=START_TIMEOUT + CALL_TIMEOUT)):
        raise FailedPrecondition(problem)
    return changed


def _has_none(error: SwarmError) -> bool:
    """Whether the error counts as an empty list of plugins.

    Docker's tools list the plugins of every engine. That must not fail on a worker or a locked manager."""
    return isinstance(error, NotManager | ManagerLocked)


def _remote(call: Call) -> str:
    if not (image := call.query.get("remote")):
        raise InvalidArgument("remote: the plugin's image is required")
    return image


async def _granted(call: Call) -> list[plugins.PluginPrivilege]:
    with parsing("the privileges"):
        return [
            plugins.PluginPrivilege(name=each["Name"], value=each["Value"]) for each in read_array(await call.content())
        ]


def _progress(changed: plugins.ChangedPlugin) -> Document:
    lines = [*(f"Warning: {each}" for each in changed.warnings), f"Stored {changed.name} for all nodes of the swarm"]
    return replace(document_of({"status": "\n".join(lines)}), headers={"Docker-Plugin-Name": changed.name})
