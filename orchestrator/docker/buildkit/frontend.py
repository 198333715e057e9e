"""Reads a build request: the options of BuildKit's frontend `dockerfile.v0`, and where the result goes."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.buildkit.control_pb2 import Exporter, SolveRequest
from swarm.buildkit.gateway_pb2 import Definition, Input, Op, OpMetadata, SourceOp
from swarm.builds.urls import is_url
from swarm.specs.syntax.fields import host_with_colon
from swarm.v1.builds_pb2 import BuildOptions

from orchestrator.docker.images import as_typed
from orchestrator.docker.info import MACHINES

FRONTEND = "dockerfile.v0"
IMAGE = "docker-image://"
ARCHIVE = "archive:"
RESULT = "build://"  # of another build of the same client
_UPLOAD = "http://buildkit-session/"  # the client has the context as an archive
_LOCAL = "local:"
STORE, DIRECTORY, TAR = "moby", "local", "tar"  # exporters
_OUTPUTS = {
    "": BuildOptions.OUTPUT_NONE,
    STORE: BuildOptions.OUTPUT_IMAGE,
    DIRECTORY: BuildOptions.OUTPUT_FILES,
    TAR: BuildOptions.OUTPUT_FILES,
}
# Clients push by themselves, after the build. The others do not matter for an image of one platform in the host's store.
_EXPORTER_OPTIONS = ("name", "push", "load", "unpack", "buildinfo-attrs")
_REFUSED = {
    "requestid": "--check or --call",
    "multi-platform": "BUILDKIT_MULTI_PLATFORM",
    "contextsubdir": "the option contextsubdir",
    "hostname": "the option hostname",
    "cgroup-parent": "--cgroup-parent",
}
_OWN_CACHE = "has no effect: this host builds with its own cache only"


@dataclass(frozen=True)
class OfferedDirectory:
    """A directory that a client offers in a session."""

    session: str
    name: str
    key: str = ""  # the same in each build from this directory. Empty: the session has it


@dataclass(frozen=True)
class ClientSources:
    """What a build gets from its client."""

    directories: Mapping[str, OfferedDirectory]  # by the name of the context; "" is the main one
    dockerfile: OfferedDirectory | None  # None: it is in the context, which is an archive or a URL
    upload: str = ""  # names the archive


@dataclass(frozen=True)
class Export:
    """Where the result goes."""

    kind: str = ""  # STORE, DIRECTORY or TAR; empty: only into the cache
    names: tuple[str, ...] = ()


def host_platform() -> str:
    machine = os.uname().machine
    return f"linux/{next((ours for ours, theirs in MACHINES.items() if theirs == machine), machine)}"


def export_of(request: SolveRequest) -> Export:
    """Where the result of a build goes. Raises FailedPrecondition for results that this host cannot make."""
    # With a remote context, buildx offers a policy even if there is none.
    if request.SourcePolicy or (request.SourcePolicySession and "context" not in request.FrontendAttrs):
        raise FailedPrecondition("this host cannot enforce a source policy; build without it")
    for cache in request.Cache.Exports:
        if cache.Type != "inline":
            raise FailedPrecondition(f"this host cannot export its cache as `{cache.Type}`; build without --cache-to")
    exporters = request.Exporters or [Exporter(Type=request.ExporterDeprecated, Attrs=request.ExporterAttrsDeprecated)]
    for exporter in exporters:
        if exporter.Type not in _OUTPUTS:
            raise FailedPrecondition(
                f"this host cannot write a build's result as `{exporter.Type}`; build an image, and use `docker save`"
            )
        if unknown := sorted(exporter.Attrs.keys() - _EXPORTER_OPTIONS):
            raise FailedPrecondition(f"this host does not support `{unknown[0]}` for a build's result; leave it out")
    if len(exporters) > 1 and any(exporter.Type != STORE for exporter in exporters):
        raise FailedPrecondition("this host cannot write files beside another output; build once for each --output")
    names = (name for exporter in exporters for name in exporter.Attrs.get("name", "").split(",") if name)
    return Export(exporters[0].Type, tuple(dict.fromkeys(names)))


def warnings_of(request: SolveRequest) -> list[str]:
    """Names the options that only affect speed, and that this host lacks. Docker does not fail for those either."""
    given = {"--cache-from": request.Cache.Imports, "an inline cache": request.Cache.Exports}
    return [f"{option} {_OWN_CACHE}" for option, entries in given.items() if entries]


def options_of(attributes: Mapping[str, str], export: Export) -> BuildOptions:
    """The options without the Dockerfile and the client's directories. Raises SwarmError for what this host cannot do."""
    for key, option in _REFUSED.items():
        if attributes.get(key):
            raise FailedPrecondition(f"this host does not support {option} for builds; leave it out")
    if "," in attributes.get("platform", ""):
        raise FailedPrecondition("Docker's clients build one platform at a time here; use `swarmctl image build`")
    arguments = _with_prefix(attributes, "build-arg:")
    arguments.pop("BUILDKIT_INLINE_CACHE", None)
    return BuildOptions(
        file=attributes.get("filename") or "Dockerfile",
        contexts=_remote_contexts(attributes),
        tags=map(as_typed, export.names),
        output=_OUTPUTS[export.kind],
        build_args=arguments,
        labels=_with_prefix(attributes, "label:"),
        target=attributes.get("target", ""),
        platform=attributes.get("platform", ""),
        no_cache=attributes.get("no-cache") == "",
        no_cache_stages=_list(attributes, "no-cache"),
        pull=attributes.get("image-resolve-mode") == "pull",
        hosts=[host_with_colon(host) for host in _list(attributes, "add-hosts")],
        network=attributes.get("force-network-mode", ""),
        shm_size_bytes=_number(attributes, "shm-size"),
        memory_bytes=_number(attributes, "memory"),
        memory_swap_bytes=_limit(attributes, "memswap"),
        cpu_shares=_number(attributes, "cpushares"),
        cpu_period=_number(attributes, "cpuperiod"),
        cpu_quota=_limit(attributes, "cpuquota"),
        cpus=attributes.get("cpusetcpus", ""),
        memory_nodes=attributes.get("cpusetmems", ""),
        ulimits=_list(attributes, "ulimit"),
    )


def _remote_contexts(attributes: Mapping[str, str]) -> dict[str, str]:
    found = {}
    if main := attributes.get("context"):
        found[""] = ARCHIVE if main.startswith(_UPLOAD) else _url(main, "the build context")
    for name, place in _with_prefix(attributes, "context:").items():
        if place.startswith(IMAGE):
            found[name] = IMAGE + as_typed(place.removeprefix(IMAGE))
        elif not place.startswith(_LOCAL):
            found[name] = _url(place, f"the build context {name!r}")
    return found


def _url(place: str, subject: str) -> str:
    if not is_url(place):
        raise FailedPrecondition(
            f"{subject} cannot come from `{place.partition(':')[0][:80]}`; "
            "use a directory, an image, or the URL of a Git repository or an archive"
        )
    return place


def sources_of(attributes: Mapping[str, str], session: str) -> ClientSources:
    """Reads from a build's attributes what its client offers.

    `session` is that of the build. Directories that several builds share have sessions of their own."""

    def directory(name: str, key: str = "") -> OfferedDirectory:
        return OfferedDirectory(attributes.get(f"local-sessionid:{name}", session), name, key)

    directories = {
        name: directory(place.removeprefix(_LOCAL), attributes.get(f"sharedkey:localdir:{name}", ""))
        for name, place in _with_prefix(attributes, "context:").items()
        if place.startswith(_LOCAL)
    }
    main = attributes.get("context", "")
    if not main:
        directories[""] = directory(attributes.get("contextkey", "context"))
    in_context = main and "dockerfilekey" not in attributes
    dockerfile = None if in_context else directory(attributes.get("dockerfilekey", "dockerfile"))
    return ClientSources(directories, dockerfile, main if main.startswith(_UPLOAD) else "")


def kept_as(directory: OfferedDirectory, session_key: str, options: BuildOptions) -> str:
    """The context that makes the node keep its copy of `directory` for the next build.

    Builds that share a directory use different files of it, so each gets a copy. Tags often differ from run to run."""
    repository = re.sub(":[^/]*$", "", options.tags[0]) if options.tags else ""
    parts = (directory.key or session_key, directory.name), (options.file, options.target, repository)
    return "client:" + ":".join(sha256(repr(part).encode()).hexdigest() for part in parts)


def _with_prefix(attributes: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {key.removeprefix(prefix): value for key, value in attributes.items() if key.startswith(prefix)}


def _list(attributes: Mapping[str, str], key: str) -> list[str]:
    return [item for item in attributes.get(key, "").split(",") if item]


def _number(attributes: Mapping[str, str], key: str) -> int:
    text = attributes.get(key) or "0"
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise InvalidArgument(f"{key}: {text[:80]!r} is not a number, or is negative")
    return int(text)


def _limit(attributes: Mapping[str, str], key: str) -> int:
    """Reads a limit, for which -1 means unlimited."""
    return -1 if attributes.get(key) == "-1" else _number(attributes, key)


def definition_of(source: str) -> Definition:
    """Wraps the name of a source in LLB, with which clients pass the result of one build to another."""
    step = Op(source=SourceOp(identifier=source)).SerializeToString()
    digest = f"sha256:{sha256(step).hexdigest()}"
    result = Op(inputs=[Input(digest=digest)]).SerializeToString()
    return Definition(**{"def": [step, result]}, metadata={digest: OpMetadata()})  # `def` is a keyword of Python


def source_identifier(definition: Definition) -> str:
    """The name of the source in an LLB definition."""
    steps = [Op.FromString(step) for step in getattr(definition, "def")]
    return next((step.source.identifier for step in steps if step.source.identifier), "")
