"""The classic builder (`POST /build`): its query, and the output that its clients parse. Pure."""

import codecs
import re
from collections.abc import Iterator, Sequence

from swarm.basics.errors import FailedPrecondition
from swarm.http.messages import MultiMap
from swarm.specs.images.references import split_reference
from swarm.v1.builds_pb2 import StepProgress

from orchestrator.docker.images import failure, line_of
from orchestrator.docker.loose import parse

SHORT_ID = 12  # digits
_SAME_NAME = ("target", "platform", "memory", "memswap", "cpushares", "cpuperiod", "cpuquota")
_RENAMED = {"dockerfile": "filename", "shmsize": "shm-size", "cgroupparent": "cgroup-parent"}
_BASE_IMAGE = "[internal] load metadata for "
_TITLE = re.compile(r"\[(?:[^]]* )?(?P<place>[0-9]+/[0-9]+)\] (?P<instruction>.*)", re.DOTALL)
_FAILED_COMMAND = re.compile(r'the command "(.*)" failed with exit code ([0-9]+)', re.DOTALL)


def attributes_of(query: MultiMap, *, no_cache: bool, pull: bool, squash: bool) -> dict[str, str]:
    """The query as BuildKit's clients write it, without the context. Raises SwarmError, and the errors of bad JSON."""
    if squash:
        raise FailedPrecondition("this host does not support --squash for builds; use a multi-stage build")
    found = {key: query[key] for key in _SAME_NAME if query.get(key, "0") != "0"}
    found |= {key: query[key] for key in ("cpusetcpus", "cpusetmems") if key in query}
    found |= {theirs: query[key] for key, theirs in _RENAMED.items() if key in query}
    found |= {"no-cache": ""} if no_cache else {}
    found |= {"image-resolve-mode": "pull"} if pull else {}
    if (network := query.get("networkmode", "")) not in ("default", "bridge"):
        found["force-network-mode"] = network
    found["add-hosts"] = ",".join(query.every("extrahosts"))
    limits = parse((query.get("ulimits") or "[]").encode()) or ()
    found["ulimit"] = ",".join(f"{limit['Name']}={limit['Soft']}:{limit['Hard']}" for limit in limits)
    for key, prefix in (("buildargs", "build-arg"), ("labels", "label")):
        values = parse((query.get(key) or "{}").encode()) or {}
        found |= {f"{prefix}:{name}": value for name, value in values.items() if value is not None}
    return found


class ClassicOutput:
    """Shows base images and the steps that come from instructions, and hides the builder's own."""

    def __init__(self) -> None:
        self._shown: dict[int, codecs.IncrementalDecoder] = {}

    def step(self, step: StepProgress) -> Iterator[str]:
        if heading := _heading(step.title):
            self._shown[step.number] = codecs.getincrementaldecoder("utf-8")("replace")
            yield heading
        if step.number not in self._shown:
            return
        if text := self._shown[step.number].decode(step.output):
            yield f"\x1b[91m{text}\x1b[0m" if step.stderr else text
        if step.state == StepProgress.STATE_CACHED:
            yield " ---> Using cache\n"


def _heading(title: str) -> str:
    if title.startswith(_BASE_IMAGE):
        return f"FROM {title.removeprefix(_BASE_IMAGE)}\n"
    found = _TITLE.fullmatch(title)
    return f"Step {found['place']} : {found['instruction']}\n" if found else ""


def build_failure(sentence: str) -> bytes:
    """The message that ends a failed build. Clients look for Docker's words if a command failed."""
    found = _FAILED_COMMAND.search(sentence)
    if found is None:
        return failure(sentence)
    return failure(f"The command '{found[1]}' returned a non-zero code: {found[2]}", int(found[2]))


def success(image_id: str, tags: Sequence[str]) -> Iterator[bytes]:
    short = image_id.removeprefix("sha256:")[:SHORT_ID]
    yield line_of({"stream": f" ---> {short}\n"})
    yield line_of({"aux": {"ID": image_id}})
    yield line_of({"stream": f"Successfully built {short}\n"})
    for tag in tags:
        yield line_of({"stream": f"Successfully tagged {split_reference(tag).tagged}\n"})
