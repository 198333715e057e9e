"""Turns a model into specs of networks, secrets, configs and services.

For most keys, `keys` names a flag of `service create`. This module converts the others.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from swarm.basics.errors import InvalidArgument, MissingInput
from swarm.basics.names import PREDEFINED_NETWORKS, STACK_LABEL
from swarm.specs.alerts import check_alert
from swarm.specs.containers.cdi import is_device_name
from swarm.specs.https.routes import route_secrets, show_route
from swarm.specs.networking.networks import RESERVED, set_options
from swarm.specs.networking.options import overlay_warnings
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.services import changed_spec, check_service_spec, new_spec, settings
from swarm.specs.storage.backups import set_keep
from swarm.specs.storage.slot_volumes import for_slot
from swarm.specs.storage.volumes import DRIVER, check_volume_spec, failover_warning, volume_mounts
from swarm.specs.syntax import quantities
from swarm.specs.syntax.checks import InvalidField
from swarm.specs.syntax.quantities import duration
from swarm.specs.syntax.setting import Field, SettingContext
from swarm.specs.templates import in_service, in_slot
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.builds import build_only_secrets, builds_of, image_of
from orchestrator.stacks.compose.encrypted import DataKey, Decrypter
from orchestrator.stacks.compose.extensions import check_extensions
from orchestrator.stacks.compose.finishing import dependencies, network_partner
from orchestrator.stacks.compose.gaps import settle_gaps, stated_gaps
from orchestrator.stacks.compose.keys import IPV4_ONLY, MODEL, PRE_STOP, SERVICE
from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.mounts import ComposeMounts
from orchestrator.stacks.compose.nodes import Node, Problems, plain
from orchestrator.stacks.compose.openings import find_openings
from orchestrator.stacks.compose.policy import policy_of
from orchestrator.stacks.compose.pre_start import with_steps
from orchestrator.stacks.compose.project_files import Deployed, FileAccess, ProjectFiles
from orchestrator.stacks.compose.shapes import Items, Names, Record, Shape, Table
from orchestrator.stacks.compose.syntaxes import from_base64, joined, pair_words
from orchestrator.stacks.compose.variables import variable_words
from orchestrator.stacks.model import Build, Kind, Stack, in_order, short_name

IMAGE = "com.docker.stack.image"
_RESTARTS = {"no": "none", "always": "any", "unless-stopped": "any", "on-failure": "on-failure"}
_CONDITIONS = {
    "service_started": "started",
    "service_healthy": "healthy",
    "service_completed_successfully": "completed",
}
_DEFAULT_PROFILES = "tasks have the swarm's default security profiles"
# The values of `security_opt` that protect no more than these profiles, by option.
_NO_STRICTER = {
    "apparmor": ("unconfined", "docker-default"),
    "seccomp": ("unconfined", "builtin"),
    "label": ("disable", "type:spc_t", "type:container_runtime_t"),
    "systempaths": ("unconfined",),
}


def converted(  # noqa: C901
    project: Project,
    environment: Mapping[str, str],
    files: FileAccess,
    problems: Problems,
    *,
    builds: bool = True,
    deployed: Callable[[], Deployed] = Deployed,
    data_key: DataKey = lambda file, with_own_keys: None,
) -> Stack:
    """Converts a Compose project into a stack.

    Raises InvalidArgument, which lists everything that the swarm cannot do. Without `builds`, it does not warn of them."""
    model, stack = project.model, Stack(project.name, project.directory, has_manifests=project.has_manifests)
    environment = {**project.variables, **environment}
    _check_keys(model, problems)

    def names(kind: str, key: str) -> str:
        return str(model.get(kind)[key]["name"])

    for entry in model.value.get("networks", Node({})).value.values():
        if entry.get("external"):
            if entry.get("name") not in PREDEFINED_NETWORKS:
                stack.external.append(("network", entry.get("name")))
        else:
            with problems.at(entry):
                stack.networks.append(_network(entry, project.name, problems))
    for entry in model.value.get("volumes", Node({})).value.values():
        if keys := [key for key in ("x-backups", "x-copies") if entry.value and entry.get(key)]:
            with problems.at(entry.value[keys[0]] if len(keys) == 1 else entry):
                stack.volumes.append(_volume(entry, project.name))
                if warning := failover_warning(stack.volumes[-1].copies):
                    problems.warn(entry, warning)
    stack.external += [("secret", volume.backups.secret) for volume in stack.volumes if volume.backups.secret]
    file_specs: dict[Kind, list[types.FileSpec]] = {"secret": stack.secrets, "config": stack.configs}
    for_builds, decrypter = build_only_secrets(model), Decrypter(project.encrypted, data_key, problems)
    for kind, specs in file_specs.items():
        for key, entry in model.value.get(f"{kind}s", Node({})).value.items():
            if kind == "secret" and key in for_builds:
                continue
            if entry.get("external"):
                stack.external.append((kind, entry.get("name")))
                continue
            with problems.at(entry):
                file = _file(entry, project.name, environment, files, decrypter if kind == "secret" else None)
                specs.extend(_unless_blank(kind, file, entry, problems))
    services = model.value["services"].value
    stack.builds = builds_of(project, environment, problems if builds else Problems(errors=problems.errors))
    stack.builds = [
        _with_decrypted(each, model, files, decrypter, problems) if builds else each for each in stack.builds
    ]
    mounted = ProjectFiles(project, stack.builds, files, deployed, problems)

    def convert(key: str, service: Node) -> types.ServiceSpec | None:
        return _Service(key, service, project, names, mounted=mounted, problems=problems).spec()

    made = {key: convert(key, service) for key, service in services.items()}
    _check_ports(services, problems)
    stack.policy = policy_of(model, problems)
    problems.check()
    ordered = {key: spec for key in in_order(dependencies(services)) if (spec := made[key]) is not None}
    stack.services = [
        each for key, spec in ordered.items() for each in with_steps(key, spec, project, convert, problems)
    ]
    settle_gaps(ordered, deployed, problems)
    problems.check()
    stack.volumes = [each for volume in stack.volumes for each in _for_each_slot(volume, stack.services)]
    stack.uncounted = {spec.name for key, spec in ordered.items() if not _states_replicas(services[key])}
    stack.joined_commands = [node.place for node in _own_commands(model) if node.has_lines]
    stack.secrets += mounted.secrets.values()
    stack.configs += mounted.configs.values()
    _reserve_addresses(stack)
    return stack


def _check_keys(model: Node, problems: Problems) -> None:
    """Reports the keys that are unsupported, misspelled or leave a gap.

    Raises InvalidArgument if the files could not be read."""
    is_valid = not problems.errors
    _report_unsupported(model, MODEL, problems)
    if not is_valid:
        problems.check()
    check_extensions(model, problems)
    find_openings(model, problems)
    problems.gaps += stated_gaps(model)


def _own_commands(model: Node) -> Iterator[Node]:
    """The checks of `x-release`, and each `x-clone.restore`."""
    yield from (model.child("x-release").child("checks").value or {}).values()
    yield from (service.child("x-clone").child("restore") for service in model.value["services"].value.values())


def _states_replicas(service: Node) -> bool:
    return "scale" in service.value or "replicas" in (service.get("deploy") or {})


def _reserve_addresses(stack: Stack) -> None:
    """Keeps the services that are created first from getting the addresses that later ones ask for."""
    networks = {spec.name: spec for spec in stack.networks if spec.subnet}
    for spec in stack.services:
        for attachment in spec.task.networks:
            if attachment.virtual_ip and attachment.network in networks:
                networks[attachment.network].aux_addresses[f"{RESERVED}{spec.name}"] = attachment.virtual_ip


def _report_unsupported(node: Node, shape: Shape, problems: Problems) -> None:
    """Reports the keys that the swarm refuses or ignores."""
    if (shape.refusal or shape.warning) and not shape.is_harmless(plain(node)):
        (problems.error if shape.refusal else problems.warn)(node, shape.refusal or f"ignored: {shape.warning}")
    if isinstance(shape, Record) and isinstance(node.value, dict):
        for key, child in node.value.items():
            _report_unsupported(child, shape.shape_of(key), problems)
    elif isinstance(shape, Table | Items):
        for child in node.value.values() if isinstance(node.value, dict) else node.value or ():
            _report_unsupported(child, shape.item, problems)


def _check_ports(services: Mapping[str, Node], problems: Problems) -> None:
    """Reports a port of every host that two services publish."""
    holders: dict[tuple[str, str], str] = {}
    reported: set[str] = set()
    for key, service in services.items():
        for port in service.value.get("ports", Node([])).value:
            published = port.get("published")
            if published not in (None, "", "0") and port.get("mode") == "ingress":
                holder = holders.setdefault((published, port.get("protocol")), key)
                if holder != key and port.place not in reported:  # once for a range
                    reported.add(port.place)
                    problems.error(port, f"port {published} is already published by {holder}; choose another one")


def _network(entry: Node, stack: str, problems: Problems) -> types.NetworkSpec:
    ranges = list(_ipv4_ranges(entry, problems)) or [{}]
    if len(ranges) > 1:
        raise InvalidArgument("a network has one subnet; keep one, or declare a network for each")
    spec = types.NetworkSpec(
        name=entry.get("name"),
        driver="overlay",  # the only driver of a swarm; a bridge becomes an overlay too
        labels={**(entry.get("labels") or {}), STACK_LABEL: stack},
        subnet=ranges[0].get("subnet", ""),
        gateway=ranges[0].get("gateway", ""),
        ip_range=ranges[0].get("ip_range", ""),
        aux_addresses={name: address or "" for name, address in (ranges[0].get("aux_addresses") or {}).items()},
        internal=bool(entry.get("internal")),
        attachable=bool(entry.get("attachable")),
    )
    set_options(spec, entry.get("driver_opts") or {})
    for warning in overlay_warnings(spec.options):
        problems.warn(entry.value["driver_opts"], warning)
    return spec


def _ipv4_ranges(network: Node, problems: Problems) -> Iterator[dict[str, Any]]:
    for each in network.value.get("ipam", Node({})).value.get("config", Node([])).value:
        if ":" in (each.get("subnet") or ""):
            problems.warn(each, f"ignored: {IPV4_ONLY}")
        else:
            yield plain(each)


def _volume(entry: Node, stack: str) -> types.VolumeSpec:
    if entry.get("external"):
        raise InvalidArgument("the volume is external; set its copies and backups with `swarmctl volume update`")
    if "{{" in in_slot(entry.get("name"), "service", 1):
        raise InvalidArgument(
            "a volume with copies or backups needs the same name on all nodes and for all tasks of a slot; "
            "use only {{.Task.Slot}} and {{.Service.Name}} in its name"
        )
    copies = entry.get("x-copies")
    spec = types.VolumeSpec(
        name=entry.get("name"),
        driver=entry.get("driver") or DRIVER,
        options=entry.get("driver_opts") or {},
        labels={**(entry.get("labels") or {}), STACK_LABEL: stack},
    )
    if backups := entry.get("x-backups"):
        spec.backups.target, spec.backups.secret = backups["to"], backups["secret"]
        spec.backups.schedule = backups.get("schedule", "")
        if "keep" in backups:
            set_keep(spec.backups, backups["keep"], "keep")
    if copies and int(copies["count"]):
        spec.copies.count = int(copies["count"])
        spec.copies.before, spec.copies.after = copies.get("before", ""), copies.get("after", "")
        for key in ("every", "failover"):
            if key in copies:
                getattr(spec.copies, key).CopyFrom(duration(copies[key], key))
    check_volume_spec(spec)
    if copies:
        spec.copies.SetInParent()  # a count of 0 turns copies off; without the key they stay as they are
    return spec


def _for_each_slot(volume: types.VolumeSpec, services: list[types.ServiceSpec]) -> Iterator[types.VolumeSpec]:
    """The declarations for a volume whose name may have placeholders. The managers add those of later slots."""
    if "{{" not in volume.name:
        yield volume
        return
    made = {
        (each := for_slot(volume, in_service(volume.name, spec.name), slot)).name: each
        for spec in services
        if any(mount.source == volume.name for mount in volume_mounts(spec.task))
        for slot in range(1, max(1, most_replicas(spec)) + 1)
    }
    yield from made.values()


def _mode(key: str, services: Mapping[str, Node]) -> str:
    """The mode of a service. Without one in the file, a service is a job if another waits for it to complete."""
    dependencies = (service.get("depends_on") or {} for service in services.values())
    ends = any(one.get(key, {}).get("condition") == "service_completed_successfully" for one in dependencies)
    return str((services[key].get("deploy") or {}).get("mode") or ("replicated-job" if ends else "replicated"))


def _with_decrypted(build: Build, model: Node, files: FileAccess, decrypter: Decrypter, problems: Problems) -> Build:
    """The build with its encrypted secrets decrypted.

    Files are read only if they have `x-sops: true`, because other commands than a build do not need them."""
    entries = model.value.get("secrets", Node({})).value.values()
    marked = {entry.get("file"): entry for entry in entries if entry.get("x-sops")}
    secrets = dict(build.secrets)
    for name, source in build.secrets.items():
        if isinstance(source, bytes):
            secrets[name] = decrypter.value(source)
        elif source in marked:
            with problems.at(marked[source]):
                secrets[name] = decrypter.file(marked[source], files.read(source))
    return replace(build, secrets=secrets)


def _file(
    entry: Node, stack: str, environment: Mapping[str, str], files: FileAccess, decrypter: Decrypter | None
) -> types.FileSpec:
    """The spec of a secret or config, with its content. Configs have no `decrypter`, because viewers can read them."""
    if entry.get("x-sops") and not (decrypter and "file" in entry.value):
        raise InvalidArgument("x-sops is only for secrets with `file`; leave it out")
    if "file" in entry.value:
        data = files.read(entry.get("file"))
    elif "environment" in entry.value:
        variable = entry.get("environment")
        if variable not in environment:
            raise MissingInput(f"the variable {variable} is not set; set it in your environment or in .env")
        data = environment[variable].encode()
    elif entry.get("x-encoding"):
        data = from_base64(entry.get("content"))
    else:
        data = entry.get("content").encode()
    if decrypter:
        data = decrypter.file(entry, data) if "file" in entry.value else decrypter.value(data)
    labels = {**(entry.get("labels") or {}), STACK_LABEL: stack}
    driver = entry.get("template_driver") or ""
    return types.FileSpec(name=entry.get("name"), data=data, labels=labels, template_driver=driver)


def _unless_blank(kind: Kind, spec: types.FileSpec, entry: Node, problems: Problems) -> list[types.FileSpec]:
    """The spec as a list, or none after a warning if it is a blank secret.

    An empty file or variable counts as a missing one if the caller needs no inputs. Otherwise the plan refuses it."""
    if kind != "secret" or spec.data or "content" in entry.value or problems.needs_inputs:
        return [spec]
    problems.warn(entry, "the secret is empty on this machine, and `deploy` needs at least one byte")
    return []


class _Service:
    """Converts one service to a spec."""

    def __init__(
        self, key: str, node: Node, project: Project, names: Names, *, mounted: ProjectFiles, problems: Problems
    ) -> None:
        self._key, self._node, self._project = key, node, project
        self._mounts = ComposeMounts(key, node, project, mounted, problems)
        self._names, self._problems, self._mounted = names, problems, mounted
        self._given: dict[str, tuple[Node, Any]] = {}  # by flag

    def spec(self) -> types.ServiceSpec | None:  # noqa: C901
        """The service's spec, or None if it has problems."""
        node, before = self._node, len(self._problems.errors)
        mode = _mode(self._key, self._project.model.value["services"].value)
        image = image_of(self._key, node, self._project)
        if not image:
            self._problems.error(node, "needs an image, or build with a context directory")
            return None
        self._collect(node, SERVICE)
        for key, child in node.value.items():
            if special := getattr(self, f"_{key}", None) or getattr(self._mounts, key.replace("-", "_"), None):
                with self._problems.at(child):
                    for flag, value in special(child):
                        self._give(flag, child, value)
        command = node.get("command")
        if command == []:
            self._problems.error(node.value["command"], "the image's command cannot be cleared; specify a command")
        context = SettingContext()
        spec = types.ServiceSpec()
        with self._problems.at(node):
            spec = new_spec(
                image, command or (), {"name": self._project.service_name(self._key), "mode": mode}, context
            )
        for flag, (place, value) in sorted(self._given.items(), key=lambda item: item[0]):
            try:
                spec = changed_spec(spec, {flag: value}, context)
            except InvalidArgument as error:
                self._problems.error(place, str(error).replace(f"--{flag} ", ""))
        spec.task.container.templated_command = bool(node.get("x-templated-command"))
        if (variables := node.get("x-service-variables")) is not None:
            spec.task.container.service_variables.CopyFrom(
                types.ServiceVariables(env=pair_words(variables, self._names))
            )
        spec.shares_task_id = bool(node.get("x-shares-task-id"))
        self._add_clone_form(spec)
        self._add_alerts(spec)
        self._name_route_secrets(spec)
        spec.labels.update({STACK_LABEL: self._project.name, IMAGE: image, **self._mounted.labels(spec.name)})
        spec.task.container.labels[STACK_LABEL] = self._project.name
        if len(self._problems.errors) == before:
            try:
                check_service_spec(spec)
            except InvalidField as error:
                self._problems.error(*self._blamed(error))
            except InvalidArgument as error:
                self._problems.error(node, str(error))
        return spec

    def _add_clone_form(self, spec: types.ServiceSpec) -> None:
        form = self._node.value.get("x-clone")
        if form is None:
            return
        if form.get("restore") is not None:
            spec.clone.restore.CopyFrom(types.CloneForm.Restore(args=form.get("restore")))
        spec.clone.env.extend(variable_words(form.get("environment") or {}, self._project))
        if form.get("replicas") is not None:
            with self._problems.at(form):
                spec.clone.replicas = quantities.count(str(form.get("replicas")), "replicas")

    def _add_alerts(self, spec: types.ServiceSpec) -> None:
        for name, entry in sorted((self._node.child("x-alerts").value or {}).items()):
            alert = spec.alerts.add(name=name, expr=entry.get("expr"), fails_release=bool(entry.get("fails_release")))
            alert.summary = (entry.get("summary") or "").strip()
            if entry.get("for"):
                alert.duration.CopyFrom(duration(entry.get("for"), "for"))
            try:
                check_alert(alert)
            except InvalidField as error:
                self._problems.error(entry.value.get(error.field.rpartition(".")[2], entry), error.problem)

    def _name_route_secrets(self, spec: types.ServiceSpec) -> None:
        """Routes name a secret by its key in the files, or else by its name in the swarm."""
        for route in spec.routes:
            for secret in route_secrets([route]):
                if secret.name in (self._project.model.get("secrets") or {}):
                    secret.name = self._names("secrets", secret.name)
                    route.label_text = show_route(route) if route.label else ""

    def _blamed(self, error: InvalidField) -> tuple[Node, str]:
        """The Compose key that set the invalid field, and the message for it."""
        for setting in settings():
            if (
                isinstance(setting, Field)
                and setting.path == error.field.partition("[")[0]
                and setting.flag in self._given
            ):
                return self._given[setting.flag][0], error.problem
        if not error.field.startswith("task."):
            return self._node, str(error)
        return self._node.value.get(error.field.rpartition(".")[2], self._node), error.problem

    def _collect(self, node: Node, record: Record) -> None:
        """Collects the flags that `keys` declares."""
        for key, child in node.value.items():
            shape = record.shape_of(key)
            if shape.flag:
                with self._problems.at(child):
                    value = shape.words(plain(child), self._names)
                    if value is not None:
                        self._give(shape.flag, child, str(value) if type(value) is int else value)
            elif isinstance(shape, Record):
                self._collect(child, shape)

    def _give(self, flag: str, node: Node, value: Any) -> None:
        if flag in self._given and isinstance(value, list):
            value = [*self._given[flag][1], *value]
        elif flag in self._given and self._given[flag][1] != value:
            self._problems.error(node, f"conflicts with {self._given[flag][0].key}; keep one")
        self._given[flag] = node, value

    # ------------------------------------------------------------------------- keys that do not map to a single flag

    def _healthcheck(self, node: Node) -> Iterator[tuple[str, Any]]:
        test = node.get("test") or []
        if node.get("disable") or test[:1] == ["NONE"]:
            yield "no-healthcheck", True
        elif test[:1] == ["CMD-SHELL"]:
            yield "health-cmd", " ".join(test[1:])
        elif test:
            yield "health-cmd", test[1:]  # a list needs no shell, which some images lack

    def _pre_stop(self, node: Node) -> Iterator[tuple[str, Any]]:
        if len(node.value) > 1:
            raise InvalidArgument("a service has one such hook; join the commands with ['sh', '-c', '…']")
        for hook in node.value:
            self._collect(hook, PRE_STOP)
        return iter(())

    def _security_opt(self, node: Node) -> Iterator[tuple[str, Any]]:
        chosen = {}  # the last entry counts
        for entry in node.value:
            option, _, value = entry.value.replace("=", ":", 1).partition(":")
            if option == "no-new-privileges":
                chosen[option] = quantities.truth(value or "true", option)
            elif value in _NO_STRICTER.get(option, ()):
                self._problems.warn(
                    entry,
                    f"ignored: {_DEFAULT_PROFILES}; if the program is denied something, write cap_add or privileged",
                )
            else:
                self._problems.error(
                    entry, f"{entry.value!r} is not possible: {_DEFAULT_PROFILES}; leave it out to accept them"
                )
        yield from chosen.items()

    def _memswap_limit(self, node: Node) -> Iterator[tuple[str, Any]]:
        """Converts `memswap_limit` into its flag. Compose limits memory and swap together, and the flag limits only swap."""
        if node.value == "-1":
            if "limit-memory" in self._given:  # otherwise swap is unlimited anyway
                yield "memory-swap", "-1"
        elif total := quantities.byte_count(node.value or "0", ""):
            memory = quantities.byte_count(self._given.get("limit-memory", (node, "0"))[1], "")
            if not 0 < memory <= total:
                raise InvalidArgument("this limits memory and swap together; write a mem_limit that is not larger")
            yield "memory-swap", str(total - memory)

    def _environment(self, node: Node) -> Iterator[tuple[str, Any]]:
        yield "env", variable_words(plain(node), self._project)

    def _networks(self, node: Node) -> Iterator[tuple[str, Any]]:
        found = []
        for key, options in plain(node).items():
            name = self._names("networks", key)
            if name in PREDEFINED_NETWORKS:
                found.append(name)
                continue
            aliases = dict.fromkeys([*filter(None, self._own_aliases()), *((options or {}).get("aliases") or ())])
            words = [f"name={name}", *(f"alias={alias}" for alias in aliases)]
            words += [joined({"task-alias": alias}) for alias in (options or {}).get("x-task-aliases", ())]
            words += [joined({"host-alias": alias}) for alias in (options or {}).get("x-host-aliases", ())]
            words += [joined({"port": mapping}) for mapping in (options or {}).get("x-ports", ())]
            if address := (options or {}).get("ipv4_address"):
                words.append(joined({"ip": address}))
            found.append(",".join(words))
        yield "network", found

    def _depends_on(self, node: Node) -> Iterator[tuple[str, Any]]:
        services, found = self._project.model.value["services"].value, []
        for name, dependency in node.value.items():
            condition = _CONDITIONS[dependency.get("condition")]
            if name not in services:
                continue  # it is optional: `finishing` has checked the required ones
            if condition == "completed" and not _mode(name, services).endswith("-job"):
                self._problems.error(dependency, f"only a job completes; write deploy.mode: replicated-job for {name}")
            found.append(f"{self._project.service_name(name)}={condition}")
        yield "depends-on", found

    def _network_mode(self, node: Node) -> Iterator[tuple[str, Any]]:
        if partner := network_partner(self._node):
            yield "network", [f"container:{self._project.service_name(partner)}"]
            return
        if node.value not in ("host", "none") and not node.value.startswith("container:"):
            raise InvalidArgument(
                f"{node.value!r} is not possible on a swarm; write networks, or host, none, service:NAME or container:NAME here"
            )
        yield "network", [node.value]

    def _own_aliases(self) -> Iterator[str]:
        """The names of the service on all its networks. Some may be empty."""
        yield self._key
        if short_name(self._key) != self._key:
            yield f"{self._project.name}_{self._key}"  # a node resolves STACK_KEY first, so each stack finds its own
        yield self._node.get("container_name") or ""
        yield from self._linked_names()

    def _linked_names(self) -> Iterator[str]:
        """The names that other services have for this one under `links`. All services on its networks find it so."""
        services = self._project.model.value["services"].value
        for link in (link for service in services.values() for link in service.get("links") or ()):
            target, _, alias = link.partition(":")
            if target == self._key and alias not in services:
                yield alias

    def _links(self, node: Node) -> Iterator[tuple[str, Any]]:
        for link in node.value:
            service, _, alias = link.value.partition(":")
            if alias != service and alias in self._project.model.value["services"].value:
                self._problems.warn(link, f"{alias} is the name of another service; use {service}")
        return iter(())

    def _restart(self, node: Node) -> Iterator[tuple[str, Any]]:
        """Converts `restart` into flags. `restart_policy` has priority. Without a condition it already restarts always."""
        policy = (self._node.get("deploy") or {}).get("restart_policy") or {}
        if "condition" in policy or (policy and _RESTARTS.get(node.value) == "any"):
            return
        condition, _, attempts = node.value.partition(":")
        if condition not in _RESTARTS:
            raise InvalidArgument(f"{node.value!r} is not known; write {', '.join(_RESTARTS)}")
        yield "restart-condition", _RESTARTS[condition]
        if attempts and "max_attempts" not in policy:
            yield "restart-max-attempts", attempts

    def _scale(self, node: Node) -> Iterator[tuple[str, Any]]:
        yield "replicas", str(node.value)

    def _deploy(self, node: Node) -> Iterator[tuple[str, Any]]:
        if "replicas" in node.value:
            yield "replicas", str(node.get("replicas"))
        services = self._project.model.value["services"].value
        for text in (node.get("placement") or {}).get("x-avoid", ()):  # other names are those of the swarm's services
            key, equals, strength = text.partition("=")
            yield "avoid", [self._project.service_name(key) + equals + strength if key in services else text]

    def _devices(self, node: Node) -> Iterator[tuple[str, Any]]:
        for text in plain(node):
            yield "gpus" if is_device_name(text) else "device", [text]
