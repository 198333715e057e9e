"""Plans Dockerfiles for the tests of this directory."""

from collections.abc import Mapping
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.parsing import parse

from agent.images.build.dockerfile.planning import MissingImages, PlanOptions, plan
from agent.images.build.graph import BaseImage, Plan, Step

AMD64 = "linux/amd64"
PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def planned(text: str | bytes, configs: Mapping[str, Any] | None = None, **options: Any) -> Plan:
    """Every image exists. `configs` has the `config` objects of some, by reference."""
    dockerfile = parse(text.encode() if isinstance(text, str) else text, "Dockerfile")
    images: dict[BaseImage, Any] = {}
    while isinstance(result := plan(dockerfile, PlanOptions(build_platform=AMD64, **options), images), MissingImages):
        assert not images.keys() & set(result.images)
        images |= {image: {"config": (configs or {}).get(image.reference)} for image in result.images}
    return result


def refusal(text: str | bytes, configs: Mapping[str, Any] | None = None, **options: Any) -> str:
    with pytest.raises(InvalidArgument) as raised:
        planned(text, configs, **options)
    return str(raised.value)


def steps(result: Plan) -> list[Step]:
    return [entry.step for entry in result.history if entry.step]


def last[Kind](kind: type[Kind], instructions: str, **options: Any) -> Kind:
    """The last operation of a stage with these instructions."""
    operation = steps(planned(f"FROM base\n{instructions}", **options))[-1].operation
    assert isinstance(operation, kind)
    return operation
