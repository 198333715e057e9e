"""Which devices a request gets on a host with CDI files, with NVIDIA's older hook, or with neither."""

from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1.containers_pb2 import DeviceRequest
from swarm.v1.types_pb2 import GenericResource

from agent.runtime.device_requests import choose, requests_for

HOOK = Path("/usr/bin/nvidia-container-runtime-hook")
NVIDIA = GenericResource(kind="nvidia.com/gpu", count=2, ids=["0", "1"], aliases=["GPU-45cb-1", "GPU-45ff-2", "all"])
AMD = GenericResource(kind="amd.com/gpu", count=1, ids=["0"], aliases=["all"])
INTEL = GenericResource(kind="intel.com/gpu", count=1, ids=["card0"], aliases=["all"])


def names(requests, offers, hook=None) -> list[str]:
    choice = choose(list(requests), offers, hook)
    assert not choice.hook_edits
    return ["=".join(each) for each in choice.names]


@pytest.mark.parametrize(
    ("asked", "expected"),
    [
        ({"count": -1, "capabilities": ["gpu"]}, ["nvidia.com/gpu=all"]),
        ({"count": 2, "capabilities": ["compute"]}, ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]),
        ({"count": 0, "capabilities": ["gpu"]}, []),
        ({"driver": "nvidia", "ids": ["1", "GPU-45cb"]}, ["nvidia.com/gpu=1", "nvidia.com/gpu=GPU-45cb-1"]),
        ({"ids": ["GPU-45"]}, ["nvidia.com/gpu=GPU-45"]),  # it is ambiguous, so no file has it
        ({"driver": "amd", "count": -1}, ["amd.com/gpu=all"]),
        ({"count": 1, "capabilities": ["gpu", "intel"]}, ["intel.com/gpu=card0"]),
        ({"ids": ["amd.com/gpu=0"], "capabilities": ["gpu"]}, ["amd.com/gpu=0"]),
        ({"driver": "cdi", "ids": ["intel.com/gpu=card0", "amd.com/gpu=0"]}, ["intel.com/gpu=card0", "amd.com/gpu=0"]),
    ],
)
def test_cdi_files_serve_a_request_even_if_the_hook_is_there(asked: dict[str, Any], expected: list[str]) -> None:
    assert names([DeviceRequest(**asked)], [AMD, INTEL, NVIDIA], HOOK) == expected


@pytest.mark.parametrize("offer", [AMD, INTEL])
def test_any_vendor_serves_all(offer: GenericResource) -> None:
    assert names([DeviceRequest(count=-1, capabilities=["gpu"])], [offer]) == [f"{offer.kind}=all"]


@pytest.mark.parametrize(
    ("asked", "environment"),
    [
        ([{"count": -1, "capabilities": ["gpu"]}], ["NVIDIA_VISIBLE_DEVICES=all"]),
        ([{"count": 2}, {"ids": ["1", "5"]}], ["NVIDIA_VISIBLE_DEVICES=0,1,5"]),
        (
            [{"driver": "nvidia", "count": 1, "capabilities": ["gpu", "video", "compute"]}],
            ["NVIDIA_VISIBLE_DEVICES=0", "NVIDIA_DRIVER_CAPABILITIES=video,compute"],
        ),
    ],
)
def test_the_hook_serves_a_host_without_nvidias_file(asked: list[dict[str, Any]], environment: list[str]) -> None:
    choice = choose([DeviceRequest(**each) for each in asked], [INTEL], HOOK)
    (edits,) = choice.hook_edits
    assert (choice.names, list(edits.environment)) == ((), environment)
    assert edits.hooks == (("prestart", {"path": str(HOOK), "args": [HOOK.name, "prestart"]}),)


def test_a_host_with_too_few_gpus_says_so() -> None:
    with pytest.raises(FailedPrecondition, match="no CDI file on this node describes a GPU; install"):
        names([DeviceRequest(count=-1)], [])
    with pytest.raises(FailedPrecondition, match=r"asks for 3 of nvidia\.com/gpu, but this node has 2"):
        names([DeviceRequest(count=3)], [NVIDIA])


def test_a_task_gets_the_gpus_that_its_node_declares_as_in_docker_swarm() -> None:
    held = [GenericResource(kind="NVIDIA-GPU", count=1, ids=["GPU-45ff"]), GenericResource(kind="licence", count=1)]
    assert names(requests_for(held), [NVIDIA]) == ["nvidia.com/gpu=GPU-45ff-2"]
    assert names(requests_for([GenericResource(kind="NVIDIA-GPU", count=1)]), [NVIDIA]) == ["nvidia.com/gpu=all"]
    assert choose(list(requests_for(held)), [], HOOK).hook_edits[0].environment == ("NVIDIA_VISIBLE_DEVICES=GPU-45ff",)
    with pytest.raises(FailedPrecondition, match=r"no CDI file on this node describes nvidia\.com/gpu"):
        names(requests_for(held), [INTEL])
