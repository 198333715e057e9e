"""Turns the `build` keys of a model's services into the builds of a stack."""

from collections.abc import Mapping
from dataclasses import replace

from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.secret_variables import secret_named
from swarm.specs.images.references import parse_image_reference
from swarm.specs.syntax.fields import host_with_colon
from swarm.specs.syntax.quantities import byte_count

from orchestrator.stacks.compose.finishing import no_service
from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.nodes import Node, Problems
from orchestrator.stacks.model import Build, in_order

_SERVICE = "service:"


def image_of(key: str, service: Node, project: Project) -> str:
    """The image of a service. An image that is built needs no name in the file. Empty if the service has no image."""
    return service.get("image") or (f"{project.name}-{key}" if "build" in service.value else "")


def build_only_secrets(model: Node) -> set[str]:
    """The keys of the secrets that builds use and no service does. They stay on the user's machine."""
    services = model.get("services").values()
    of_builds = {one["source"] for service in services for one in service.get("build", {}).get("secrets", ())}
    containers = [each for service in services for each in (service, *service.get("pre_start", ()))]
    files = {one["source"] for each in containers for one in each.get("x-container", each).get("secrets", ())}
    values = (value for each in containers for value in each.get("environment", {}).values())
    return of_builds - files - {secret_named(value) for value in values if value}


def builds_of(project: Project, environment: Mapping[str, str], problems: Problems) -> list[Build]:
    """Each build once, also if several services have it, and after the builds whose images it uses."""
    services = project.model.value["services"].value
    nodes = {key: service.value["build"] for key, service in services.items() if "build" in service.value}
    order = in_order({key: _used_services(node) for key, node in nodes.items()})
    for key in nodes.keys() - set(order):
        problems.error(
            nodes[key],
            "needs its own image through additional_contexts, or that of a service that does; remove one context of the cycle",
        )
    found: dict[str, Build] = {}
    for key in order:
        with problems.at(nodes[key]):
            build = _build(key, project, environment, problems)
            if found.setdefault(build.image, build) != build:
                raise InvalidArgument(
                    f"another service builds {build.image} in another way; give one of them another image"
                )
    merged: list[Build] = []
    for build in found.values():
        same = next((place for place, other in enumerate(merged) if _is_same(build, other)), None)
        if same is None:
            merged.append(build)
        else:
            tags = dict.fromkeys((*merged[same].tags, build.image, *build.tags))
            merged[same] = replace(merged[same], tags=tuple(tags))
    return merged


def _is_same(one: Build, other: Build) -> bool:
    """Whether they differ only in their names. All names of one build go to a registry, or none does."""
    if replace(one, image=other.image, tags=other.tags) != other:
        return False
    try:
        return bool(parse_image_reference(one.image).registry) == bool(parse_image_reference(other.image).registry)
    except InvalidArgument:  # the check of the service reports it
        return False


def _used_services(node: Node) -> set[str]:
    sources = (node.get("additional_contexts") or {}).values()
    return {source.removeprefix(_SERVICE) for source in sources if source.startswith(_SERVICE)}


def _build(key: str, project: Project, environment: Mapping[str, str], problems: Problems) -> Build:
    service = project.model.value["services"].value[key]
    node = service.value["build"]
    if "dockerfile" in node.value and "dockerfile_inline" in node.value:
        raise InvalidArgument("dockerfile and dockerfile_inline exclude each other; keep one")
    arguments = {
        name: environment.get(name) if value is None else value for name, value in (node.get("args") or {}).items()
    }
    return Build(
        image=image_of(key, service, project),
        context=node.get("context") or project.directory,
        dockerfile=node.get("dockerfile") or "",
        text=node.get("dockerfile_inline") or "",
        arguments={name: value for name, value in arguments.items() if value is not None},
        target=node.get("target") or "",
        no_cache=bool(node.get("no_cache")),
        tags=tuple(node.get("tags") or ()),
        labels=node.get("labels") or {},
        contexts={name: _context(source, project) for name, source in (node.get("additional_contexts") or {}).items()},
        secrets=_secrets(node, project, environment, problems),
        ssh={name: path or "" for name, path in (node.get("ssh") or {}).items()},
        network=node.get("network") or "",
        hosts=tuple(map(host_with_colon, node.get("extra_hosts") or ())),
        shm_size_bytes=byte_count(node.get("shm_size") or "0", "shm_size"),
        ulimits=tuple(f"{name}={one['soft']}:{one['hard']}" for name, one in (node.get("ulimits") or {}).items()),
        pull=bool(node.get("pull")),
        no_cache_stages=tuple(node.get("no_cache_filter") or ()),
        platforms=tuple(node.get("platforms") or ()),
    )


def _context(source: str, project: Project) -> str:
    if not source.startswith(_SERVICE):
        return source
    key, services = source.removeprefix(_SERVICE), project.model.value["services"].value
    if key not in services:
        raise InvalidArgument(f"additional_contexts: {no_service(key)}")
    return f"docker-image://{image_of(key, services[key], project)}"


def _secrets(
    node: Node, project: Project, environment: Mapping[str, str], problems: Problems
) -> dict[str, str | bytes]:
    """The secrets of a build, each as a path or as its content.

    Files are read later, so a deployment without a build does not need them."""
    found: dict[str, str | bytes] = {}
    for reference in node.value.get("secrets", Node([])).value:
        source = reference.get("source")
        name, declared = reference.get("target") or source, (project.model.get("secrets") or {}).get(source)
        if declared is None:
            problems.error(reference, f"{source!r} is not declared under secrets; add it there")
        elif "file" in declared:
            found[name] = declared["file"]
        elif "content" in declared:
            found[name] = declared["content"].encode()
        elif "environment" not in declared:
            problems.error(reference, "builds cannot read the swarm's secrets; declare it with file or environment")
        elif declared["environment"] in environment:
            found[name] = environment[declared["environment"]].encode(errors="surrogateescape")
        else:
            problems.warn(
                reference, f"the variable {declared['environment']} is not set, so the build lacks this secret"
            )
    return found
