"""Completes the merged model: applies profiles, env files, defaults and names, and checks that everything exists that
services refer to."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import MAX_NAME
from swarm.specs.syntax.env_files import raw_lines

from orchestrator.stacks.compose.interpolation import environment_file
from orchestrator.stacks.compose.nodes import Node, Problems
from orchestrator.stacks.model import in_order, short_name

NAMED = ("networks", "volumes", "secrets", "configs")
type ReadEnv = Callable[
    [str, str], str | None
]  # the text of an env file, by its path and format; None if it is missing


def finished(
    model: Node,
    name: str,
    *,
    variables: Mapping[str, str],
    profiles: Sequence[str],
    read_env: ReadEnv,
    problems: Problems,
) -> Node:
    """The whole model, with every name that the swarm will use."""
    services = model.value.get("services", Node({}))
    active = {
        key: service
        for key, service in services.value.items()
        if not (wanted := service.get("profiles")) or "*" in profiles or set(wanted) & set(profiles)
    }
    made = {key: _service(service, variables, read_env, problems) for key, service in active.items()}
    found = {"name": Node(name)} | model.value | {"name": Node(name), "services": services.with_value(made)}
    if any("default" in service.value["networks"].value for service in made.values() if "networks" in service.value):
        networks = found.get("networks", Node({}))
        found["networks"] = networks.with_value({"default": Node({}), **networks.value})
    for kind in NAMED:
        if kind in found:
            named = {key: _named(kind, key, entry, name, problems) for key, entry in found[kind].value.items()}
            found[kind] = found[kind].with_value(named)
    for key, service in made.items():
        steps = service.value.get("pre_start", Node([])).value
        for each in (service, *(step.value["x-container"] for step in steps if "x-container" in step.value)):
            _check_references(key, each, found, problems)
    _check_names(made, name, problems)
    _check_cycles(made, problems)
    return model.with_value(found)


def _service(service: Node, variables: Mapping[str, str], read_env: ReadEnv, problems: Problems) -> Node:
    found = dict(service.value)
    environment: dict[str, Node] = {}
    for entry in found.pop("env_file", Node([])).value:
        with problems.at(entry):
            environment |= _of_file(entry, variables, read_env, problems)
    for key, node in found.get("environment", Node({})).value.items():
        environment[key] = node if node.value is not None else node.with_value(variables.get(key))
    if environment:
        kept = {key: node for key, node in environment.items() if node.value is not None}
        found["environment"] = found.get("environment", service).with_value(kept)
    if found.get("network_mode", service).value in ("bridge", "default"):
        del found["network_mode"]  # one machine's default network becomes that of the stack
    if "network_mode" in found and "networks" in found:
        problems.error(found["network_mode"], "cannot be combined with networks; keep one")
    if "network_mode" not in found and not found.get("networks", Node(None)).value:
        found["networks"] = service.with_value({"default": service.with_value(None)})
    if partner := network_partner(service):
        mode = found["network_mode"]
        started = mode.with_value({"required": mode.with_value(True), "condition": mode.with_value("service_started")})
        written = found.get("depends_on", mode.with_value({}))
        found["depends_on"] = written.with_value({partner: started, **written.value})
    return service.with_value(found)


def network_partner(service: Node) -> str:
    """The NAME of `network_mode: service:NAME`, or else empty. As in Compose, the service depends on it."""
    kind, _, name = str(service.get("network_mode")).partition(":")
    return name if kind == "service" else ""


def _of_file(entry: Node, variables: Mapping[str, str], read_env: ReadEnv, problems: Problems) -> dict[str, Node]:
    path = entry.get("path")
    text = read_env(path, entry.get("format") or "")
    if text is None:
        if entry.get("required"):
            raise InvalidArgument(f"{path} does not exist; write required: false if it may be missing")
        return {}
    if entry.get("format") == "raw":
        pairs = [line.partition("=") for line in raw_lines(text, path)]
        values: dict[str, str | None] = {key: value if equals else None for key, equals, value in pairs}
    else:
        values = environment_file(text, path, variables, problems)
    return {key: entry.with_value(variables.get(key) if value is None else value) for key, value in values.items()}


def _named(kind: str, key: str, entry: Node, stack: str, problems: Problems) -> Node:
    fields = entry.value or {}
    is_external = bool(entry.get("external"))
    if kind in ("secrets", "configs"):
        sources = [source for source in ("file", "environment", "content") if source in fields]
        if len(sources) + is_external != 1:
            problems.error(entry, "needs exactly one of file, environment, content and external")
    if is_external:
        for other in fields:
            if other not in ("name", "external") and not other.startswith("x-"):
                problems.error(
                    fields[other],
                    "cannot be combined with external: the stack does not create external objects; keep one",
                )
    return entry.with_value(
        {"name": entry.with_value(key) if is_external else derived_name(entry, stack, key), **fields}
    )


def derived_name(entry: Node, stack: str, key: str) -> Node:
    """The name of an object that the files do not name."""
    return replace(entry, value=f"{stack}_{key}", is_derived=True)


def _check_references(key: str, service: Node, model: Mapping[str, Node], problems: Problems) -> None:  # noqa: C901
    def declared(kind: str) -> Mapping[str, Node]:
        return model[kind].value if kind in model else {}

    for name, node in service.value.get("networks", Node({})).value.items():
        if name not in declared("networks"):
            problems.error(node, f"the network {name!r} is not declared under networks; add it there")
    for mount in service.value.get("volumes", Node([])).value:
        source = mount.get("source")
        if mount.get("type") == "volume" and source and source not in declared("volumes"):
            problems.error(
                mount,
                f"the volume {source!r} is not declared under volumes; add it there, or begin a path with ./ or /",
            )
    for kind in ("secrets", "configs"):
        for reference in service.value.get(kind, Node([])).value:
            if reference.get("source") not in declared(kind):
                problems.error(reference, f"{reference.get('source')!r} is not declared under {kind}; add it there")
    for name, dependency in service.value.get("depends_on", Node({})).value.items():
        if name == key:
            problems.error(dependency, "the service depends on itself; remove this entry")
        elif name not in declared("services"):
            (problems.error if dependency.get("required") else problems.warn)(dependency, no_service(name))


def no_service(key: str) -> str:
    """The message for a reference to a missing service."""
    return f"there is no service {key!r}, or its profile is not active; correct the name, or add --profile"


def dependencies(services: Mapping[str, Node]) -> dict[str, set[str]]:
    """The services that each service depends on. Leaves out those that are missing."""
    return {
        name: {other for other in service.value.get("depends_on", Node({})).value if other in services}
        for name, service in services.items()
    }


def _check_names(services: Mapping[str, Node], stack: str, problems: Problems) -> None:
    keys: dict[str, str] = {}  # by name
    for key, service in services.items():
        name = f"{stack}_{short_name(key)}"
        if (other := keys.setdefault(name, key)) != key:
            problems.error(service, f"{other} and {key} would both become the service {name}; rename one")
        with problems.at(service):
            check_name_fits(name)


def check_name_fits(name: str) -> None:
    """Raises InvalidArgument if the name of a stack's service is too long."""
    if len(name) > MAX_NAME:
        raise InvalidArgument(
            f"the name {name[: 2 * MAX_NAME]} has {len(name)} characters, and at most {MAX_NAME} are allowed; "
            f"shorten the name of the stack or of the service by {len(name) - MAX_NAME}"
        )


def _check_cycles(services: Mapping[str, Node], problems: Problems) -> None:
    for name in services.keys() - set(in_order(dependencies(services))):
        problems.error(
            services[name],
            "depends on itself through depends_on, or on services that do; remove one dependency of the cycle",
        )
