"""Turns requests for GPUs and other devices into CDI names, for tasks and standalone containers alike. Does no I/O.

A host without a CDI file for NVIDIA's GPUs may still have NVIDIA's older hook. That hook then serves the requests for them.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.containers.cdi import (
    ALL,
    ANY_GPU,
    GPU_DRIVERS,
    NVIDIA_GPU,
    is_device_name,
    is_swarm_gpu,
    named,
    offer_for,
)
from swarm.specs.containers.devices import is_cdi_kind
from swarm.v1.containers_pb2 import DeviceRequest
from swarm.v1.types_pb2 import GenericResource

from agent.runtime.cdi import Edits

MAX_GPUS = 1024  # of one container; each number may be written into its environment
NVIDIA_HOOK = "nvidia-container-runtime-hook"
_NVIDIA_CAPABILITIES = ("compute", "compat32", "graphics", "utility", "video", "display")  # sets of libraries
_UUID_PREFIX = "GPU-"


@dataclass(frozen=True)
class Choice:
    names: tuple[tuple[str, str], ...]  # the kind and the name of each CDI device
    hook_edits: tuple[Edits, ...]  # for the GPUs that NVIDIA's older hook provides


def requests_for(resources: Iterable[GenericResource]) -> Iterator[DeviceRequest]:
    """The requests for those of a container's generic resources that stand for devices."""
    for each in resources:
        ids = [each.wanted_id] if each.wanted_id else each.ids
        if is_cdi_kind(each.kind):
            yield DeviceRequest(driver="cdi", ids=[f"{each.kind}={id_}" for id_ in ids])
        elif is_swarm_gpu(each.kind):  # if the node declares only a count, its tasks share all GPUs
            yield DeviceRequest(driver="nvidia", ids=ids or [ALL])


def wanted_devices(requests: Sequence[DeviceRequest]) -> list[GenericResource]:
    """What the requests ask for, in the form of a service's shared devices.

    Raises InvalidArgument if no host could serve them."""
    if sum(max(request.count, 0) for request in requests) > MAX_GPUS:
        raise InvalidArgument(f"a container can ask for at most {MAX_GPUS:,} GPUs; ask for fewer, or for all")
    return [each for request in requests for each in _wanted_by(request)]


def _wanted_by(request: DeviceRequest) -> Iterator[GenericResource]:
    if request.driver == "cdi":
        if not request.ids or not all(map(is_device_name, request.ids)):
            raise InvalidArgument('the device driver "cdi" needs the names of devices, such as nvidia.com/gpu=0')
        yield from (named(text, "the device") for text in request.ids)
        return
    kind = _gpu_kind(request)
    if request.ids or request.count < 0:
        for id_ in request.ids or [ALL]:
            yield named(id_, "the GPU") if is_device_name(id_) else GenericResource(kind=kind, count=1, wanted_id=id_)
    elif request.count:
        yield GenericResource(kind=kind, count=request.count)


def _gpu_kind(request: DeviceRequest) -> str:
    """The kind of the vendor that the driver or a capability names. Raises InvalidArgument if the request is not for GPUs."""
    capabilities = set(request.capabilities) or {"gpu"}
    if vendor := request.driver or next((each for each in GPU_DRIVERS if each in capabilities), ""):
        if vendor in GPU_DRIVERS:
            return GPU_DRIVERS[vendor]
    elif capabilities & {"gpu", *_NVIDIA_CAPABILITIES}:
        return ANY_GPU
    raise InvalidArgument(
        f'could not select device driver "{request.driver}" with capabilities: [[{" ".join(request.capabilities)}]]; '
        f"the drivers are {', '.join(GPU_DRIVERS)} and cdi"
    )


def choose(requests: Sequence[DeviceRequest], offers: Sequence[GenericResource], hook: Path | None) -> Choice:
    """Chooses among the host's CDI devices, `offers`. `hook` is NVIDIA's older hook, if the host has it.

    Raises InvalidArgument, and FailedPrecondition if the host has too few GPUs."""
    hook = None if offer_for(NVIDIA_GPU, offers).count else hook
    names: list[tuple[str, str]] = []
    for_hook: list[str] = []
    for wanted in wanted_devices(requests):
        if hook and wanted.kind in (ANY_GPU, NVIDIA_GPU):
            for_hook += [wanted.wanted_id] if wanted.wanted_id else map(str, range(wanted.count))
        else:
            offer = offer_for(wanted.kind, offers)
            names += ((offer.kind, name) for name in _names_in(offer, wanted))
    return Choice(tuple(names), (_hook_edits(hook, for_hook, requests),) if hook and for_hook else ())


def _names_in(offer: GenericResource, wanted: GenericResource) -> Sequence[str]:
    if not offer.count and wanted.kind in (ANY_GPU, *GPU_DRIVERS.values()):
        what = "a GPU" if wanted.kind == ANY_GPU else wanted.kind
        raise FailedPrecondition(
            f"no CDI file on this node describes {what}; install the container toolkit of the GPU's vendor, and generate one"
        )
    if wanted.wanted_id:
        return [_full_name(wanted.wanted_id, offer)]
    if wanted.count > offer.count:
        raise FailedPrecondition(
            f"the container asks for {wanted.count} of {offer.kind}, but this node has {offer.count}; ask for fewer, or for all"
        )
    return offer.ids[: wanted.count]


def _full_name(name: str, offer: GenericResource) -> str:
    """NVIDIA's tools accept the beginning of a UUID, and recipes for Docker Swarm rely on that."""
    matches = [each for each in (*offer.ids, *offer.aliases) if each.startswith(name)]
    return matches[0] if name.startswith(_UUID_PREFIX) and len(matches) == 1 else name


def _hook_edits(hook: Path, ids: Sequence[str], requests: Iterable[DeviceRequest]) -> Edits:
    """As in Docker, the image and the user choose the libraries, unless a request names some."""
    environment = [f"NVIDIA_VISIBLE_DEVICES={ALL if ALL in ids else ','.join(dict.fromkeys(ids))}"]
    capabilities = dict.fromkeys(name for request in requests for name in request.capabilities)
    if libraries := [name for name in capabilities if name in _NVIDIA_CAPABILITIES]:
        environment.append(f"NVIDIA_DRIVER_CAPABILITIES={','.join(libraries)}")
    return Edits(tuple(environment), hooks=(("prestart", {"path": str(hook), "args": [hook.name, "prestart"]}),))
