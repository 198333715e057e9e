"""The options of BuildKit's clients, and the steps that they see."""

from __future__ import annotations

import pytest
from swarm.buildkit.control_pb2 import CacheOptions, CacheOptionsEntry, SolveRequest, StatusResponse
from swarm.errors import SwarmError

from orchestrator.docker.buildkit import frontend
from orchestrator.docker.buildkit.progress import BuildProgress


@pytest.mark.parametrize(
    ("attributes", "sentence"),
    [
        ({"platform": "linux/s390x"}, "only, not for linux/s390x"),
        ({"requestid": "frontend.lint"}, "cannot check"),
        ({"context:base": "local:base"}, "'base'"),
    ],
)
def test_what_cannot_be_built_gets_a_sentence(attributes: dict[str, str], sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        frontend.options_of(attributes, "")


def test_results_that_go_elsewhere_get_a_sentence() -> None:
    with pytest.raises(SwarmError, match="as `local`"):
        frontend.refuse_outputs(SolveRequest(ExporterDeprecated="local"))
    with pytest.raises(SwarmError, match="without --cache-to"):
        frontend.refuse_outputs(SolveRequest(Cache=CacheOptions(Exports=[CacheOptionsEntry(Type="registry")])))
    with pytest.raises(SwarmError, match=r"download https://x/y\.git"):
        frontend.source_of({"context": "https://x/y.git"}, "")
    with pytest.raises(SwarmError, match="with --secret"):
        frontend.secrets("RUN --mount=type=ssh x")


def test_options_of_clients() -> None:
    options = frontend.options_of(
        {
            "platform": frontend.host_platform(),
            "image-resolve-mode": "pull",
            "add-hosts": "a=10.0.0.1,b=fe80::1",
            "build-arg:BUILDKIT_INLINE_CACHE": "1",
            "context:base": "docker-image://docker.io/library/alpine:3",
        },
        "",
    )
    assert (list(options.hosts), options.pull, dict(options.build_args)) == (["a:10.0.0.1", "b:fe80::1"], True, {})
    assert dict(options.images) == {"base": "alpine:3"}


def test_instructions_name_their_registries_and_secrets() -> None:
    instructions = """
ARG BASE=r1.example/a
FROM --platform=$X ${BASE} AS one
FROM ${OTHER:-r2.example:5000/b}
COPY --from=r3.example/c /a /b
RUN --mount=type=bind,from=r4.example/d,target=/d --mount=type=secret,target=/x/token x
"""
    found = frontend.registries(instructions, {"BASE": "r5.example/e"}, ["r6.example/f"])
    assert found == {"r2.example:5000", "r3.example", "r4.example", "r5.example", "r6.example"}
    assert frontend.secrets(instructions) == {"token"}


def test_patterns_of_ignored_files() -> None:
    assert frontend.ignored("\ufeff#x\n\n /a/../b/ \n!/c\n! d\n**/*.log") == ["b", "!c", "!d", "**/*.log"]


def test_steps_have_stages_and_come_from_the_cache() -> None:
    updates: list[StatusResponse] = []
    progress = BuildProgress("r", updates.append, lambda: 5.0)
    for line in (
        "[1/2] STEP 1/1: FROM scratch AS base",
        "--> 7ff9333aa81",
        "[2/2] STEP 1/2: FROM scratch",
        "[2/2] STEP 2/2: LABEL x=y",
        "--> Using cache 59c3b7cbdf9",
        "[2/2] COMMIT web",
        "Successfully tagged web:latest",
    ):
        progress.line(line)
    progress.end()
    ended = [step for update in updates for step in update.vertexes if step.HasField("completed")]
    assert [(step.name, step.cached) for step in ended] == [
        ("[base 1/1] FROM scratch AS base", False),
        ("[stage-1 1/2] FROM scratch", False),
        ("[stage-1 2/2] LABEL x=y", True),
        ("exporting to image", False),
    ]
    assert [log.msg for update in updates for log in update.logs] == [b"naming to web:latest\n"]
