"""Where a Dockerfile puts the files of its context."""

import pytest
from swarm.builds.dockerfile.parsing import parse

from orchestrator.stacks.copied_sources import is_copied
from orchestrator.stacks.model import Build


@pytest.mark.parametrize(
    ("lines", "stage", "mount", "expected"),
    [
        ("FROM x; COPY . /code/", "", ".:/code", True),
        ("FROM x; WORKDIR /srv; WORKDIR app; ADD --chown=1 ./ .", "", ".:/srv/app/", True),
        ("FROM x; COPY . /code", "", "src:/code/src", True),
        ("FROM x; COPY src /code", "", "src:/code", True),
        ("ARG A=/a; FROM x; ARG A; ARG GIVEN=no; ENV B=$A/$GIVEN; WORKDIR $B; COPY . .", "", ".:/a/yes", True),
        ("FROM x AS base; WORKDIR /code; FROM base; COPY . .", "", ".:/code", True),
        ("FROM x AS one; COPY . /a/b; FROM x; COPY --from=one /a /c", "", ".:/c/b", True),
        ("FROM x AS dev; COPY . /code; FROM x", "dev", ".:/code", True),
        ("FROM x AS dev; COPY . /code; FROM x", "", ".:/code", False),
        ("FROM x AS dev; FROM dev; COPY . /code", "dev", ".:/code", False),
        ("FROM x AS one; COPY . /a; FROM x; COPY --from=one /a/dist /code", "", ".:/code", False),
        ("FROM x; COPY --from=other . /code", "", ".:/code", False),
        ("FROM x; COPY . /code/inner", "", ".:/code", False),
        ("FROM x; COPY src *.py /code/", "", ".:/code", False),
        ("FROM x; COPY --exclude=src . /code", "", ".:/code", False),
        ("FROM x; COPY . code", "", ".:/code", False),
        ("FROM x; WORKDIR $OF_BASE/code; COPY . .", "", ".:/code", False),
        ("FROM x; ENV A=$OF_BASE/code; COPY . $A", "", ".:/code", False),
    ],
)
def test_a_directory_counts_only_if_it_is_copied_whole(lines: str, stage: str, mount: str, expected: bool) -> None:
    build = Build("image", "/p", "", "", {"GIVEN": "yes"}, stage, False, ())
    assert is_copied(parse(lines.replace("; ", "\n").encode(), "Dockerfile"), build, *mount.split(":")) == expected
