"""Which platforms a build has, and where each is built. `tests/cluster/test_image_pushes.py` runs such builds."""

from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1.builds_pb2 import BuildOutput
from swarm.v1.image_uploads_pb2 import ImageHost, ListImageHostsResponse

from orchestrator.cli.builds.platforms import choose_parts
from tests.support.cli.scripted import Result, Script


def host(architecture: str, node_id: str, *, needed: bool = True) -> ImageHost:
    return ImageHost(platform={"os": "linux", "architecture": architecture}, node_id=node_id, needed=needed)


INTEL, ARM, ARM_DOWN = host("amd64", "m1"), host("arm64", "w1"), host("arm64", "")


@pytest.mark.parametrize(
    ("wanted", "hosts", "expected"),
    [
        ([], [INTEL], {}),
        (["linux/amd64"], [INTEL], {}),
        ([], [INTEL, ARM], {"linux/amd64": "m1", "linux/arm64": "w1"}),
        ([], [host("amd64", "m1", needed=False), ARM], {"linux/arm64": "w1"}),
        (["linux/aarch64"], [INTEL, ARM], {"linux/aarch64": "w1"}),
        (["linux/arm/v7", "linux/amd64"], [INTEL, ARM], {"linux/arm/v7": "w1", "linux/amd64": "m1"}),
    ],
)
def test_each_part_has_a_node_of_its_platform(
    wanted: list[str], hosts: list[ImageHost], expected: dict[str, str]
) -> None:
    parts, warnings = choose_parts(wanted, hosts)
    assert ({part.platform: part.host.node_id for part in parts}, warnings) == (expected, [])


def test_a_platform_that_is_down_is_left_out_unless_it_was_chosen_or_is_the_only_one() -> None:
    (part,), (warning,) = choose_parts([], [INTEL, ARM_DOWN])
    assert part.host == INTEL and "no linux/arm64 node is ready to build" in warning
    with pytest.raises(FailedPrecondition, match="no linux/arm64 node is ready"):
        choose_parts(["linux/amd64", "linux/arm64"], [INTEL, ARM_DOWN])
    with pytest.raises(FailedPrecondition, match="no linux/arm64 node is ready"):
        choose_parts([], [host("amd64", "m1", needed=False), ARM_DOWN])


def test_platforms_that_cannot_be_built() -> None:
    with pytest.raises(FailedPrecondition, match="has no linux/arm64 node; its nodes are linux/amd64"):
        choose_parts(["linux/arm64"], [INTEL])
    with pytest.raises(InvalidArgument, match="one part for each architecture"):
        choose_parts(["linux/arm/v6", "linux/arm/v7"], [ARM])


def test_only_an_image_that_the_swarm_keeps_gets_all_platforms_by_default(
    script: Script, swarmctl: Callable[..., Result], tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text("FROM scratch")
    script.answers |= {
        "GetCluster": control.GetClusterResponse(),
        "GetState": node.LocalState(node_id="m1"),
        "ListImageHosts": ListImageHostsResponse(hosts=[INTEL, ARM]),
        "Solve": [BuildOutput(result={"image_id": "sha256:a"})],
    }
    for flags in ((), ("--no-push", "-t", "web"), ("--push", "-t", "r.example/web"), ("-t", "r.example/web")):
        assert swarmctl("image", "build", *flags, str(tmp_path)).out == "sha256:a\n"
    assert len(script.asked("Solve")) == 4 and not script.asked("ListImageHosts")
    assert "needs a name" in swarmctl("image", "build", "--platform", "linux/amd64,linux/arm64", str(tmp_path)).err
    assert "one platform only" in swarmctl("image", "build", "-t", "web", "-").err
