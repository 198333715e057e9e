"""The settings for GPUs and other devices that nodes describe with the Container Device Interface (CDI).

A node offers them as generic resources of a kind such as `nvidia.com/gpu`. `--generic-resource` reserves some for one task
alone. `--gpus` and `--device KIND=NAME` share them, as containers do on a single host.

Recipes for Docker Swarm reserve the plain resource `NVIDIA-GPU`. That is another name for `nvidia.com/gpu`.
"""

import re
from collections.abc import Iterable, Mapping, Sequence

from swarm.basics.errors import InvalidArgument
from swarm.specs.containers import devices
from swarm.specs.syntax.checks import check_count, refuse
from swarm.specs.syntax.quantities import count
from swarm.specs.syntax.removals import no_match
from swarm.specs.syntax.setting import MAX_ITEMS, Field, Flag, Given, Many, SettingContext
from swarm.v1.types_pb2 import GenericResource, ServiceSpec

ALL = "all"  # the name for all devices of a kind
ANY_GPU = "any/gpu"  # stands for the GPUs of a node, whatever their vendor
NVIDIA_GPU = "nvidia.com/gpu"
GPU_DRIVERS = {"nvidia": NVIDIA_GPU, "amd": "amd.com/gpu", "intel": "intel.com/gpu"}
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:-]{0,127}")


def is_gpu(kind: str) -> bool:
    return kind.endswith("/gpu")


def is_swarm_gpu(kind: str) -> bool:
    """Whether it is Docker Swarm's name for NVIDIA's GPUs."""
    return kind.upper() == "NVIDIA-GPU"


def device_kind(kind: str) -> str:
    """The kind of CDI device that a generic resource gives to a task. Empty if it gives none."""
    if is_swarm_gpu(kind):
        return NVIDIA_GPU
    return kind if devices.is_cdi_kind(kind) else ""


def offer_for(kind: str, offers: Iterable[GenericResource]) -> GenericResource:
    """The offer of a node that serves a wanted kind. Its count is 0 if the node has none.

    `ANY_GPU` means NVIDIA's if there are several, because the others are often built in."""
    by_kind = {each.kind: each for each in offers}
    candidates = filter(is_gpu, (*GPU_DRIVERS.values(), *by_kind)) if kind == ANY_GPU else (kind, device_kind(kind))
    return next((by_kind[each] for each in candidates if each in by_kind), GenericResource(kind=kind))


def is_device_name(text: str) -> bool:
    """Whether the text is meant as a CDI name, such as `nvidia.com/gpu=0`, and not as a path."""
    return "=" in text and devices.is_cdi_kind(text.partition("=")[0])


def named(text: str, where: str) -> GenericResource:
    kind, _, name = text.partition("=")
    if not NAME.fullmatch(name):
        raise InvalidArgument(f"{where} {text[:200]!r} names no device; write KIND=NAME, as in nvidia.com/gpu=0")
    return GenericResource(kind=kind, count=1, wanted_id=name)


def gpus(text: str, where: str) -> list[GenericResource]:
    """Parses `all`, `2`, `device=0,1` or a CDI name. `driver=nvidia` may be added to the first three."""
    if is_device_name(text):
        return [named(text, where)]
    words = text.replace('"', "").split(",")
    drivers = [word.removeprefix("driver=") for word in words if word.startswith("driver=")]
    kind = GPU_DRIVERS.get(",".join(drivers)) if drivers else ANY_GPU
    if kind is None:
        raise InvalidArgument(f"{where} {text[:200]!r} has an unknown driver; write {', '.join(GPU_DRIVERS)} or none")
    which = ",".join(word for word in words if not word.startswith("driver=")).removeprefix("count=")
    if which.isdecimal():
        return [GenericResource(kind=kind, count=count(which, where, devices.MAX_COUNT))]
    names = which.removeprefix("device=").split(",")
    if not (which == ALL or which.startswith("device=")) or not all(map(NAME.fullmatch, names)):
        raise InvalidArgument(f"{where} {text[:200]!r} is not all, a count, or device=ID,ID…")
    return [GenericResource(kind=kind, count=1, wanted_id=name) for name in names]


def show_shared(wanted: GenericResource) -> str:
    return f"{wanted.kind}={wanted.wanted_id}" if wanted.wanted_id else f"{wanted.count} of {wanted.kind}"


class Gpus(Field):
    """Replaces the shared GPUs. It also checks and shows the other shared devices."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        text = "GPUs that tasks may share with others" + ("" if new else " (0: none)")
        return (Flag(self.flag, "all|N|device=ID", text, repeated=True),)

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if given.get(self.flag):
            wanted = [each for text in given[self.flag] for each in gpus(text, f"--{self.flag}") if each.count]
            self.assign(spec, [*(each for each in self.value(spec) or () if not is_gpu(each.kind)), *wanted])

    def check(self, spec: ServiceSpec) -> None:
        shared = self.value(spec) or ()
        check_count(self.path, len(shared), MAX_ITEMS)
        for each in shared:
            devices.check_reserved(self.path, each)
            if not devices.is_cdi_kind(each.kind):
                raise refuse(self.path, f"{each.kind!r} is not a kind of CDI device, such as nvidia.com/gpu")

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return map(show_shared, self.value(spec) or ())


class Devices(Many):
    """The setting for devices, which are paths of the host.

    CDI names go to the shared devices instead, because the scheduler has to find a node for them."""

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        paths, shared = {}, spec.task.reservations.shared
        for flag in (self.rm, self.flag, self.add):
            texts = given.get(flag) or ()
            paths[flag] = [text for text in texts if not is_device_name(text)]
            for text in texts:
                if not is_device_name(text):
                    continue
                wanted = named(text, f"--{flag}")
                if wanted in shared:
                    shared.remove(wanted)
                elif flag == self.rm:
                    context.warn(no_match(f"--{flag}", text, self.removable(spec)))
                if flag != self.rm:
                    shared.append(wanted)
        super().apply(spec, paths, context)

    def removable(self, spec: ServiceSpec) -> dict[str, str]:
        names = (show_shared(each) for each in spec.task.reservations.shared if each.wanted_id)
        return super().removable(spec) | {name: name for name in names}
