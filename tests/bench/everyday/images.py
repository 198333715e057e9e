"""The rows of images. Each round has an image whose layers no host has seen, and the worker loads what the manager saved."""

import json
import tarfile
from collections.abc import Iterator
from functools import partial

from tests.bench.everyday.inputs import BASE, FILE_BYTES, IDLE, REGISTRY, Inputs
from tests.bench.everyday.rows import FEW, MANY, ONCE, SERVICE, Make, Prepare, Row, Step, Turn, objects, running
from tests.bench.everyday.sides import WORKER


def names(inputs: Inputs) -> Iterator[Step]:
    yield Row(f"image tag {BASE} copy:$n", shown_by="image ls -q")
    yield Row("image rm copy:$n", "one of several names", shown_by="image ls -q")
    yield Row(f"image inspect {BASE}", read=objects)
    yield Row(f"image history {BASE}")
    yield Row(f"login -u user -p password {REGISTRY}", has_counterpart=False)
    yield Row(f"logout {REGISTRY}", has_counterpart=False)


def small(inputs: Inputs) -> Iterator[Step]:
    return _image(inputs, "small", inputs.sized(6_500), layers=2, rounds=FEW)


def large(inputs: Inputs) -> Iterator[Step]:
    return _image(inputs, "large", inputs.sized(42_000), layers=8, rounds=ONCE)


def _image(inputs: Inputs, name: str, files: int, *, layers: int, rounds: int) -> Iterator[Step]:
    about = f"{files * FILE_BYTES / 1e6:.0f} MB"
    image, first, imported = f"{REGISTRY}/{name}$n:1", f"{REGISTRY}/{name}0", f"{REGISTRY}/{name}-$side$n:1"

    def storing(command: str, stored: str, about: str, rounds: int, **more: int) -> Row:
        return Row(
            command, about, rounds, shown_by=f"image inspect -f {{{{.RootFS.Layers}}}} {stored}", read=str, **more
        )

    def pushed(turn: Turn) -> int:
        return inputs.pushed_layers(turn.fill(f"{name}-$side$n"))

    for number in range(rounds):
        yield Make(partial(inputs.publish, f"{name}{number}", files, layers, MANY))
    yield storing(f"image pull {image}", image, f"the first, {about}", rounds, aim=2)
    yield Row(f"run --rm --pull never --network none {image} cat /name", f"the first, {about}", rounds, read=str)
    yield storing(f"image pull {first}:1", f"{first}:1", f"unchanged, {about}", MANY)
    yield storing(f"image pull {first}:v$n", f"{first}:v$n", f"the next version, {about}", MANY)
    yield Row(f"image save -o $out/saved$n.tar {image}", about, rounds, shown_by=_saved_layers)
    yield storing("image load -i $out/saved$n.tar", image, about, rounds, on=WORKER)
    yield Row(f"image rm {image}", about, rounds, on=WORKER, shown_by=f"image ls -q {image}")
    yield Prepare(f"create --name c$n {image}", rounds)
    yield Row("export -o $out/exported$n.tar c$n", about, rounds, shown_by=_exported_files)
    found = f"run --rm --pull never --network none {imported} find /data -type f"
    yield Row(f"image import $out/exported$n.tar {imported}", about, rounds, shown_by=found)
    yield Row(f"image push {imported}", about, rounds, shown_by=pushed)
    yield Row(f"image push {imported}", f"unchanged, {about}", rounds, shown_by=pushed)
    elsewhere = f"{SERVICE} --name new$n --constraint node.role==worker {imported} {' '.join(IDLE)}"
    yield Row(elsewhere, f"with an image of {about} that its node lacks", rounds, until=running(1, "new$n"))


def _saved_layers(turn: Turn) -> int:
    with tarfile.open(turn.fill("$out/saved$n.tar")) as archive:
        manifest = archive.extractfile("manifest.json")
        assert manifest is not None
        return len(json.load(manifest)[0]["Layers"])


def _exported_files(turn: Turn) -> int:
    with tarfile.open(turn.fill("$out/exported$n.tar")) as archive:
        return sum(member.isfile() and "data/" in member.name for member in archive)
