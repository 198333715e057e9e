"""Converts a stack to and from the messages that managers receive and store."""

from collections.abc import Callable, Iterable
from copy import deepcopy
from typing import Any

from swarm.specs.containers.files import keyed_digest
from swarm.v1.control_pb2 import CheckStackRequest
from swarm.v1.stacks_pb2 import StackContents
from swarm.v1.types_pb2 import FileSpec, ServiceSpec

from orchestrator.stacks.model import KINDS, CurrentObjects, Stack
from orchestrator.stacks.plan import Create, DropRoutes, Remove, StackPlan, Vacate

MAX_SPEC_BYTES = 300 << 10  # with their ids and lines, two releases must fit into one entry of the log
_BYTES_PER_OBJECT = 100  # besides its spec: an id and a line. Those of services fit into the rest of the entry


def size_problem(stack: Stack, current: CurrentObjects) -> str:
    """Says that the stack is too large for a release, before or after its deployment. Empty if it fits."""
    before = {
        (kind, name): _stored_size(each.spec)
        for kind in KINDS
        for name, each in current.by_name(kind).items()
        if stack.owns(each.spec)
    }
    after = before | {(kind, spec.name): _stored_size(spec) for kind in KINDS for spec in stack.specs(kind)}
    if max(sum(before.values()), sum(after.values())) <= MAX_SPEC_BYTES:
        return ""
    return (
        f'stack "{stack.name}" has more than {MAX_SPEC_BYTES >> 10} KiB of specs, so it gets no history and cannot roll '
        "back as a whole; split it, or move large variables into configs"
    )


def _stored_size(spec: Any) -> int:
    """About how many bytes a spec adds to a release. The data of a file is stored apart from the release."""
    size: int = spec.ByteSize()
    if isinstance(spec, ServiceSpec):
        return size
    return size + _BYTES_PER_OBJECT - (len(spec.data) if isinstance(spec, FileSpec) else 0)


def as_contents(stack: Stack, store: Callable[[bytes], str]) -> StackContents:
    """The stack as the message that a release stores.

    `store` takes the data of a file and returns its id, or "" if the data stays in the message."""

    def file(spec: FileSpec) -> StackContents.File:
        made = StackContents.File(spec=spec, file_id=store(spec.data))
        if made.file_id:
            made.spec.ClearField("data")
        return made

    return StackContents(
        networks=stack.networks,
        volumes=stack.volumes,
        secrets=map(file, stack.secrets),
        configs=map(file, stack.configs),
        services=stack.services,
        external=[StackContents.External(kind=kind, name=name) for kind, name in stack.external],
    )


def from_contents(name: str, contents: StackContents, load: Callable[[str], bytes]) -> Stack:
    """The stack of these contents, with copies of their specs. `load` returns the data of the file with an id."""
    contents = deepcopy(contents)
    for file in (*contents.secrets, *contents.configs):
        if file.file_id:
            file.spec.data = load(file.file_id)
    return Stack(
        name,
        networks=_unique(contents.networks),
        volumes=_unique(contents.volumes),
        secrets=_unique(file.spec for file in contents.secrets),
        configs=_unique(file.spec for file in contents.configs),
        services=_unique(contents.services),
        external=[(kind, each.name) for each in contents.external for kind in KINDS if kind == each.kind],
    )


def _unique(specs: Iterable[Any]) -> list[Any]:
    """One spec for each name. Several keys of a Compose file may name one object. The last one counts."""
    return list({spec.name: spec for spec in specs}.values())


def check_request(stack: Stack, plan: StackPlan, key: bytes) -> CheckStackRequest:
    """Asks whether the managers would accept the plan. `key` is for the digests of files."""
    request = CheckStackRequest(key=key, prune=plan.removes_services)
    for kind, files in (("secret", stack.secrets), ("config", stack.configs)):
        for file in files:
            digest = keyed_digest(request.key, file.data)
            sent = request.files.add(kind=kind, spec=file, size=len(file.data), digest=digest)
            sent.spec.ClearField("data")
    for step in plan.steps:
        if isinstance(step, Remove):
            request.removed.append(step.stored.id)
        elif isinstance(step, Create) and step.kind == "network":
            request.networks.append(step.spec)
        elif step.kind == "service" and not isinstance(step, DropRoutes):
            request.services.append(step.spec)
            request.take_routes |= not isinstance(step, Vacate) and bool(step.taken) and not plan.refusals
    return request
