"""Reads a build request: the options of BuildKit's frontend `dockerfile.v0`, and the Dockerfile."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha256

from swarm.buildkit.control_pb2 import Exporter, SolveRequest
from swarm.buildkit.gateway_pb2 import Definition, Input, Op, OpMetadata, SourceOp
from swarm.errors import FailedPrecondition, InvalidArgument
from swarm.specs.registries import registry_of
from swarm.v1.node_pb2 import BuildRequest

from orchestrator.docker.images import as_typed
from orchestrator.docker.swarm_objects import MACHINES

FRONTEND = "dockerfile.v0"
IMAGE = "docker-image://"
UPLOAD = "http://buildkit-session/"  # the client has the context as an archive
_BUILDKIT_ARGUMENT = "BUILDKIT_"  # build arguments that configure BuildKit and not the Dockerfile
_EXPORTERS = ("", "moby")  # nothing, and the host's images
_ARG = re.compile(r"^[ \t]*ARG\s+(\w+)=(\S*)", re.MULTILINE | re.IGNORECASE)
_IMAGE_NAME = re.compile(
    r"^[ \t]*FROM\s+(?:--\S+\s+)*+(\S+)|\s--from=(\S+)|[,=]from=([^\s,]+)", re.MULTILINE | re.IGNORECASE
)
_VARIABLE = re.compile(r"\$(?:\{(\w+)(?::?-([^}$]*))?\}|(\w+))")
_MAX_NAME = 512  # characters of an image name that matter; the registry is at its start
_MOUNT = re.compile(r"--mount=(\S+)")


@dataclass(frozen=True)
class Source:
    """Where the client has the build context and the Dockerfile (`instructions`)."""

    context: str  # a directory, or an address that begins with UPLOAD
    context_session: str
    instructions: str
    instructions_session: str
    file: str  # in that directory


def host_platform() -> str:
    machine = os.uname().machine
    return f"linux/{next((ours for ours, theirs in MACHINES.items() if theirs == machine), machine)}"


def _exporters(request: SolveRequest) -> list[Exporter]:
    old = Exporter(Type=request.ExporterDeprecated, Attrs=request.ExporterAttrsDeprecated)
    return list(request.Exporters) or [old]


def names_of(request: SolveRequest) -> str:
    """The names that the image gets, with commas between them."""
    return _exporters(request)[0].Attrs.get("name", "")


def refuse_outputs(request: SolveRequest) -> None:
    """Raises FailedPrecondition for results that this host cannot make."""
    for exporter in _exporters(request):
        if exporter.Type not in _EXPORTERS:
            raise FailedPrecondition(
                f"this host cannot write a build's result as `{exporter.Type}`, only into its own images"
            )
    for cache in request.Cache.Exports:
        if cache.Type != "inline":
            raise FailedPrecondition(f"this host cannot export its cache as `{cache.Type}`; build without --cache-to")


def options_of(attributes: Mapping[str, str], names: str) -> BuildRequest.Options:
    """`names` are those of the image (`names_of`). Raises SwarmError for what this host cannot do."""
    here = host_platform()
    for platform in filter(None, attributes.get("platform", "").split(",")):
        if not f"{platform}/".startswith(f"{here}/"):
            raise FailedPrecondition(f"this host builds images for {here} only, not for {platform}")
    if attributes.get("requestid"):
        raise FailedPrecondition("this host only builds; it cannot check or describe a Dockerfile")
    others = _with_prefix(attributes, "context:")
    for name, place in others.items():
        if not place.startswith(IMAGE):
            raise FailedPrecondition(
                f"this host cannot use the build context {name!r}; additional contexts must be images"
            )
    arguments = _with_prefix(attributes, "build-arg:")
    return BuildRequest.Options(
        tags=[as_typed(name) for name in names.split(",") if name],
        nameless=True,
        filtered=True,
        network=attributes.get("force-network-mode", ""),
        target=attributes.get("target", ""),
        build_args={key: value for key, value in arguments.items() if not key.startswith(_BUILDKIT_ARGUMENT)},
        labels=_with_prefix(attributes, "label:"),
        no_cache="no-cache" in attributes,  # some stages, or all
        pull=attributes.get("image-resolve-mode") == "pull",
        images={name: as_typed(place.removeprefix(IMAGE)) for name, place in others.items()},
        hosts=[host.replace("=", ":", 1) for host in attributes.get("add-hosts", "").split(",") if host],
    )


def source_of(attributes: Mapping[str, str], session: str) -> Source:
    """Raises FailedPrecondition if the context is somewhere else."""
    context = attributes.get("context", "")
    if context and not context.startswith(UPLOAD):
        raise FailedPrecondition(f"this host fetches no build contexts; download {context} and build the directory")
    context = context or attributes.get("contextkey", "context")
    instructions = attributes.get("dockerfilekey", "dockerfile")
    return Source(
        context,
        attributes.get(f"local-sessionid:{context}", session),
        instructions,
        attributes.get(f"local-sessionid:{instructions}", session),
        attributes.get("filename", "Dockerfile"),
    )


def _with_prefix(attributes: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {key.removeprefix(prefix): value for key, value in attributes.items() if key.startswith(prefix)}


def ignored(text: str) -> list[str]:
    """The patterns of a `.dockerignore`."""
    found = []
    for line in text.removeprefix("\ufeff").splitlines():
        pattern = line.strip()
        if not pattern or line.startswith("#"):
            continue
        mark = "!" if pattern.startswith("!") else ""
        path = posixpath.normpath(pattern.removeprefix("!").strip()).lstrip("/")
        found.append(f"{mark}{path or '.'}")
    return found


def registries(instructions: str, arguments: Mapping[str, str], images: Iterable[str] = ()) -> set[str]:
    """The registries of `images`, and of those that the Dockerfile may use."""
    values = {**dict(_ARG.findall(instructions)), **arguments}

    def value(found: re.Match[str]) -> str:
        return str(values.get(found[1] or found[3], found[2] or ""))[:_MAX_NAME].strip("\"'")

    names = {
        _VARIABLE.sub(value, "".join(groups)[:_MAX_NAME])[:_MAX_NAME] for groups in _IMAGE_NAME.findall(instructions)
    }
    found = set()
    for name in (*names, *images):
        try:
            found.add(registry_of(name))
        except InvalidArgument:
            continue  # the number of a stage, or a mistake that the build will name
    return found


def secrets(instructions: str) -> set[str]:
    """The ids of all secrets that the steps use. Raises FailedPrecondition if a step uses the client's SSH agent."""
    found = set()
    for mount in _MOUNT.findall(instructions):
        fields = dict(part.partition("=")[::2] for part in mount.strip("\"'").split(","))
        if fields.get("type") == "ssh":
            raise FailedPrecondition("the steps of a build cannot use SSH agents here; give them the key with --secret")
        if fields.get("type") == "secret":
            target = fields.get("target") or fields.get("dst") or fields.get("destination") or ""
            found.add(fields.get("id") or posixpath.basename(target))
    return found - {""}


def definition_of(image: str) -> Definition:
    """Names an image by its id (`sha256:…`) in LLB, with which clients pass the result of one build to another."""
    step = Op(source=SourceOp(identifier=IMAGE + image.removeprefix("sha256:"))).SerializeToString()
    digest = f"sha256:{sha256(step).hexdigest()}"
    result = Op(inputs=[Input(digest=digest)]).SerializeToString()
    return Definition(**{"def": [step, result]}, metadata={digest: OpMetadata()})  # `def` is a keyword of Python


def source_identifier(definition: Definition) -> str:
    """The source of an LLB definition: `docker-image://…` for those of `definition_of`."""
    steps = [Op.FromString(step) for step in getattr(definition, "def")]
    return next((step.source.identifier for step in steps if step.source.identifier), "")
