"""Turns a stack into a clone that can touch neither its original nor the world. Pure.

`isolated` gives all objects names of the clone, and `Confinement` takes from a service what leads outside. The managers apply
both to each deployment of a clone, and refuse any other write from which `Confinement` would take something. Clients apply them
too, so that their plans agree. A second application changes nothing.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any

from swarm.basics.names import CLONE_LABEL, DEFAULT_CAPABILITIES, NO_NETWORK, RAW_SOCKETS, STACK_LABEL, capability_name
from swarm.specs.clone_form import take_clone_form
from swarm.specs.containers.secret_variables import SCHEME, secrets_of
from swarm.specs.containers.task_parts import configs_of, containers_of
from swarm.specs.https.routes import route_secrets, take_labels
from swarm.specs.networking.networks import partner_of
from swarm.specs.networking.ports import span
from swarm.specs.syntax.checks import MAX_NAME
from swarm.specs.templates import in_service
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import StackCopy

from orchestrator.stacks.model import CurrentObjects, Stack

_HOST_ACCESS = ("privileged", "host_pid", "host_ipc", "devices")
_HARMLESS_CAPABILITIES = set(DEFAULT_CAPABILITIES) - {RAW_SOCKETS}
_LOCAL_LOGS = ("", "json-file", "local", "none")
_PROXY_LABELS = ("traefik.", "caddy")  # other proxies would send the original's visitors to the clone


def own_name(clone: str, original: str, name: str) -> str:
    """What the clone calls an object: `shop_data` becomes `CLONE_data`, and `uploads` becomes `CLONE_ext_uploads`."""
    for prefix in (f"{clone}_", f"{original}_"):
        if name.startswith(prefix):
            return f"{clone}_{name.removeprefix(prefix)}"
    return f"{clone}_ext_{name}"


def project_path(volume: str) -> str:
    """The part of a name from `ProjectFiles` that is the same in each stack. Empty for other names."""
    found = re.fullmatch(r".*(_[A-Za-z0-9.-]*)-[0-9a-f]{8}", volume)
    return found[1] if found else ""


@dataclass
class Confinement:
    """What the clone `name` may use. `services` are all those of the swarm."""

    name: str
    clone: StackCopy
    services: Iterable[types.Service]

    def own(self, name: str) -> str:
        return own_name(self.name, self.clone.source, name)

    def fitted(self, name: str) -> str:
        """Like `own`, for networks, secrets and configs. A hash replaces the middle of a name that gets too long."""
        own = self.own(name)
        if own == name or len(own) <= MAX_NAME:
            return own
        start = f"{self.name}_{sha256(name.encode()).hexdigest()[:8]}"
        return start + own[len(own) - MAX_NAME + len(start) :]

    def apply(self, spec: types.ServiceSpec) -> list[str]:
        """Confines a spec whose networks have names. Returns what it has lost."""
        lost = [*self._entrances(spec), *self._networks(spec.task), *self._labels(spec)]
        if spec.schedule.cron:
            lost.append("its schedule")
        if spec.task.log.name not in _LOCAL_LOGS:
            lost.append(f"the log driver {spec.task.log.name}")
            spec.task.ClearField("log")
        for avoided in [each for each in spec.task.placement.avoid if self.own(each.service) != each.service]:
            lost.append(f"the rule to avoid {avoided.service}")  # it also binds that service
            spec.task.placement.avoid.remove(avoided)
        for container in containers_of(spec.task):
            lost += [*_host_access(container), *self._mounts(container, spec.name)]
        return list(dict.fromkeys(lost))

    def _entrances(self, spec: types.ServiceSpec) -> Iterator[str]:
        yield from (
            f"the published port {span(port.published_port or port.target_port, port.further_ports)}"
            for port in spec.ports
        )
        del spec.ports[:]
        for route in [each for each in spec.routes if self._is_taken(each.domain)]:
            yield f"the domain {route.domain}"
            spec.routes.remove(route)

    def _is_taken(self, domain: str) -> bool:
        """Whether a service outside the clone has a claim to the domain.

        Another path of a domain would get its cookies, and a subdomain the visitors of the original's wildcard."""
        wildcard = f"*.{domain.partition('.')[2]}"
        for other in (each.spec for each in self.services if not each.spec.name.startswith(f"{self.name}_")):
            domains = {route.domain for route in other.routes}
            if domain in domains or (wildcard in domains and other.labels.get(STACK_LABEL) == self.clone.source):
                return True
        return False

    def _labels(self, spec: types.ServiceSpec) -> Iterator[str]:
        for labels in (spec.labels, spec.task.container.labels):
            for key in [each for each in labels if each.startswith(_PROXY_LABELS)]:
                yield "the labels for other proxies"
                del labels[key]

    def _networks(self, task: types.TaskSpec) -> Iterator[str]:
        if not task.networks:
            yield "the swarm's default network"
            task.networks.add(network=f"{self.name}_default")
        for each in task.networks:
            if each.container and self.own(each.container) != each.container:
                yield f"the network of {each.container}"
                each.container = self.own(each.container)
            if each.network != NO_NETWORK and self.own(each.network) != each.network:
                yield f"the network {each.network}"
                each.network = self.fitted(each.network)

    def _mounts(self, container: types.ContainerSpec, service: str) -> Iterator[str]:
        """Confines the container's mounts, and yields what they lose.

        Read-only paths of the host stay, because nodes mount only copies of them (`TaskLimits.copies_host_paths`)."""
        for mount in container.mounts:
            if mount.type == types.MOUNT_TYPE_TMPFS:
                continue
            if mount.type != types.MOUNT_TYPE_VOLUME:
                if not mount.read_only:
                    yield f"the host's path {mount.source}"
                    name = self.own(re.sub(r"[^A-Za-z0-9_.-]+", "-", mount.source).strip("-"))
                    mount.CopyFrom(types.Mount(type=types.MOUNT_TYPE_VOLUME, source=name, target=mount.target))
                continue
            source = in_service(mount.source, service)
            if source and self.own(source) != source:
                yield f"the volume {source}"
                mount.source = self.own(source)
            if leaves_node(mount.volume.spec):
                yield f"the driver and the options of the volume at {mount.target}"
                mount.volume.spec.CopyFrom(types.VolumeSpec(labels=mount.volume.spec.labels))


def leaves_node(spec: types.VolumeSpec) -> bool:
    """Whether the files of a volume are stored or sent anywhere but in its own directory."""
    return bool(spec.driver not in ("", "local") or spec.options or spec.copies.count or spec.backups.target)


def _host_access(container: Any) -> Iterator[str]:
    for field in _HOST_ACCESS:
        if getattr(container, field):
            yield f"the setting {field}"
            container.ClearField(field)
    for name in [each for each in container.capabilities_add if capability_name(each) not in _HARMLESS_CAPABILITIES]:
        yield f"the capability {name}"
        container.capabilities_add.remove(name)
    if container.dns.nameservers:
        yield "its DNS servers"
        del container.dns.nameservers[:]


def isolated(stack: Stack, name: str, clone: StackCopy, current: CurrentObjects) -> tuple[Stack, list[str]]:
    """The stack as a clone runs it.

    `stack` is written for the clone `name` or for its original. Also returns warnings about what it loses."""
    confinement, stack = Confinement(name, clone, current.services), deepcopy(stack)
    own, warnings = confinement.own, []
    for spec in [each for each in stack.services if each.schedule.cron]:
        warnings.append(f"a clone runs no schedules, so it lacks {own(spec.name)}")
        stack.services.remove(spec)
    _take_forms(stack.services)
    for spec in stack.services:
        take_labels(spec)
        _rename_references(spec, stack, confinement, current)
    for spec in stack.services:
        spec.name = own(spec.name)
        if lost := confinement.apply(spec):
            warnings.append(f"in a clone, {spec.name} goes without {', '.join(lost)}")
        _settle(spec, name, clone.source)
    for file in (*stack.secrets, *stack.configs):
        file.name, file.labels[STACK_LABEL] = confinement.fitted(file.name), name
    tasks = [spec.task for spec in stack.services]
    used = {("config", each.name) for task in tasks for each in configs_of(task)}
    used |= {("secret", each.name) for task in tasks for each in secrets_of(*containers_of(task))}
    made = replace(
        stack,
        name=name,
        networks=_networks(stack, confinement),
        volumes=[],  # they only declare copies and backups
        external=[each for each in stack.external if each in used],
    )
    return made, warnings


def _take_forms(specs: Sequence[types.ServiceSpec]) -> None:
    """A sidecar shrinks with its partner."""
    replicas = {spec.name: spec.clone.replicas for spec in specs if spec.clone.HasField("replicas")}
    for spec in specs:
        if partner_of(spec.task) in replicas and not spec.clone.HasField("replicas"):
            spec.clone.replicas = replicas[partner_of(spec.task)]
        take_clone_form(spec)


def _rename_references(  # noqa: C901
    spec: types.ServiceSpec, stack: Stack, confinement: Confinement, current: CurrentObjects
) -> None:
    """Makes the spec name the clone's own services, networks, secrets and configs.

    External secrets and configs keep their names: tasks only read them."""
    own, services = confinement.own, {each.name for each in stack.services}
    secrets, configs = (
        {file.name: confinement.fitted(file.name) for file in files} for files in (stack.secrets, stack.configs)
    )
    networks = {network.id: network.spec.name for network in current.networks}
    for dependency in [each for each in spec.depends_on if each.service not in services]:
        spec.depends_on.remove(dependency)
    for dependency in spec.depends_on:
        dependency.service = own(dependency.service)
    for avoided in spec.task.placement.avoid:
        if avoided.service in services:
            avoided.service = own(avoided.service)
    for each in spec.task.networks:
        each.network = networks.get(each.network, each.network)
        if any(network.name == each.network for network in stack.networks):
            each.network = confinement.fitted(each.network)
        each.container = each.container and own(each.container)
        each.virtual_ip = ""
    for secret in route_secrets(spec.routes):
        secret.id, secret.name = "", secrets.get(secret.name, secret.name)
    for container in containers_of(spec.task):
        for files, names in ((container.secrets, secrets), (container.configs, configs)):
            for file in files:
                default = f"/run/secrets/{file.name}" if names is secrets else f"/{file.name}"
                file.id, file.target, file.name = "", file.target or default, names.get(file.name, file.name)
        for variable in container.secret_variables:
            old, new = variable.name, secrets.get(variable.name, variable.name)
            entry = f"{variable.target}={SCHEME}"
            container.env[:] = [entry + new if each == entry + old else each for each in container.env]
            variable.id, variable.name = "", new
        for mount in _named_volumes(container):
            mount.source = own(in_service(mount.source, spec.name))
            mount.ClearField("declared")


def _named_volumes(container: types.ContainerSpec) -> list[types.Mount]:
    return [each for each in container.mounts if each.type == types.MOUNT_TYPE_VOLUME and each.source]


def _settle(spec: types.ServiceSpec, name: str, original: str) -> None:
    """Labels a confined service. Its programs also find it by its name in the original."""
    spec.labels[STACK_LABEL], spec.labels[CLONE_LABEL] = name, original
    spec.task.container.labels[STACK_LABEL] = name
    for container in containers_of(spec.task):
        for mount in _named_volumes(container):
            mount.volume.spec.labels[STACK_LABEL] = name
    attachments = list({each.network: deepcopy(each) for each in spec.task.networks}.values())
    del spec.task.networks[:]
    spec.task.networks.extend(attachments)
    alias = f"{original}_{spec.name.removeprefix(f'{name}_')}"
    for each in spec.task.networks:
        if each.network != NO_NETWORK and alias not in each.aliases:
            each.aliases.append(alias)


def _networks(stack: Stack, confinement: Confinement) -> list[types.NetworkSpec]:
    """The networks of a clone.

    Each outer network gets an empty stand-in. Fixed addresses go, because the original has them."""
    used = {each.network for spec in stack.services for each in spec.task.networks} - {NO_NETWORK}
    networks = {name: types.NetworkSpec(driver="overlay") for name in sorted(used)}
    networks |= {confinement.fitted(spec.name): spec for spec in stack.networks}
    for name, spec in networks.items():
        spec.name, spec.labels[STACK_LABEL] = name, confinement.name
        spec.internal |= not confinement.clone.egress
        spec.subnet = spec.gateway = spec.ip_range = ""
        spec.aux_addresses.clear()
    return list(networks.values())
