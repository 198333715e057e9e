"""Stages, arguments, triggers and the resulting configuration."""

from typing import Any

import pytest
from swarm.builds.dockerfile.instruction import Location
from swarm.builds.dockerfile.parsing import parse

from agent.images.build.dockerfile.planning import MissingImages, PlanOptions, plan
from agent.images.build.graph import BaseImage, Context, Copy, Git, MakeDirectory, Run, Scratch, Step
from tests.support.images.dockerfile_plans import AMD64, PATH, last, planned, refusal, steps


def test_only_the_images_of_needed_stages_are_asked_for() -> None:
    text = b"""FROM unused
        RUN --security=insecure true
        FROM --platform=$BUILDPLATFORM tools AS build
        FROM runtime AS final
        COPY --from=build a b
        RUN --mount=from=extra,target=/x true
        FROM later"""
    options = PlanOptions(build_platform=AMD64, platform="linux/aarch64", target="Final")
    assert plan(parse(text, "f"), options, {}) == MissingImages(
        {
            BaseImage("tools", AMD64): Location("f", 3),
            BaseImage("runtime", "linux/arm64"): Location("f", 4),
            BaseImage("extra", "linux/arm64"): Location("f", 6),
        }
    )


def test_a_stage_that_two_others_use_is_planned_once() -> None:
    made, copy = steps(planned("FROM a AS one\nRUN make\nFROM one\nCOPY --from=0 a b"))
    assert isinstance(copy.operation, Copy)
    assert copy.parent is made is copy.operation.sources[0].tree
    assert [(step.title, step.stage) for step in (made, copy)] == [
        ("[one 2/2] RUN make", "one"),
        ("[stage-1 1/1] COPY --from=0 a b", "1"),
    ]


def test_a_title_shows_variables_and_hides_passwords() -> None:
    titles = [step.title for step in steps(planned("FROM a\nARG P=pw\nADD http://u:$P@h/f /\nrun <<E\n$P\nb\nE"))]
    assert titles == ["[2/3] ADD http://h/f /", "[3/3] RUN <<E ($P...)"]


def test_named_contexts_replace_stages_and_images() -> None:
    text = "FROM a AS files\nRUN never\nFROM alpine:latest\nCOPY --from=files a b\nCOPY --from=more a b"
    contexts = {"files": Context("files"), "docker.io/library/alpine": BaseImage("other", ""), "more": Git("git://h/r")}
    first, second = steps(planned(text, {"other": {"User": "me"}}, contexts=contexts))
    assert first.parent == BaseImage("other", AMD64)
    trees = [step.operation.sources[0].tree for step in (first, second) if isinstance(step.operation, Copy)]
    assert trees == [Context("files"), Git("git://h/r")]


def test_arguments_are_visible_after_their_declaration_and_in_later_stages_of_that_base() -> None:
    text = """ARG GLOBAL=g HIDDEN=h TAG=${GLOBAL}1
        FROM a:$TAG AS one
        ENV EARLY=$GLOBAL
        ARG GLOBAL GIVEN=default UNSET DERIVED=$GIVEN-$HIDDEN
        FROM one
        RUN true"""
    result = planned(text, build_args={"GIVEN": "given", "UNDECLARED": "x"})
    (step,) = steps(result)
    assert step.parent == BaseImage("a:g1", AMD64)
    assert isinstance(step.operation, Run)
    assert step.operation.environment == (PATH, "EARLY=", "GLOBAL=g", "GIVEN=given", "DERIVED=given-")
    assert result.config == {"Env": [PATH, "EARLY="]}
    assert (
        result.history[-1].created_by == "RUN |4 GLOBAL=g GIVEN=given UNSET= DERIVED=given- /bin/sh -c true # buildkit"
    )


def test_predefined_arguments() -> None:
    text = "ARG TARGETPLATFORM TARGETARCH TARGETVARIANT BUILDARCH TARGETSTAGE\nRUN true"
    given = {"http_proxy": "http://p", "BUILDKIT_SANDBOX_HOSTNAME": "here"}
    run = last(Run, text, platform="linux/arm", build_args=given)
    assert " ".join(run.environment[1:]) == (
        "TARGETPLATFORM=linux/arm/v7 TARGETARCH=arm TARGETVARIANT=v7 BUILDARCH=amd64 TARGETSTAGE=default"
    )
    assert (run.proxies, run.hostname) == (("HTTP_PROXY=http://p", "http_proxy=http://p"), "here")
    assert planned("FROM a", build_args={"SOURCE_DATE_EPOCH": "7"}).epoch == 7
    assert planned("ARG SOURCE_DATE_EPOCH=0\nFROM a").epoch == 0
    given = {"BUILDKIT_CONTEXT_KEEP_GIT_DIR": "1"}
    assert last(Copy, "COPY . .", contexts={"": Git("u")}, build_args=given).sources[0].tree == Git("u", True)


def test_instructions_become_the_configuration_and_history() -> None:
    text = """FROM a
        ENV OLD=new A="x y" B=$OLD
        ENV LEGACY some "quoted" words
        LABEL "a b"=$A given=file
        EXPOSE 8000-8001/UDP 80
        VOLUME /data /$OLD
        USER app:app
        WORKDIR sub/../dir
        STOPSIGNAL SIGQUIT
        HEALTHCHECK --interval=1m30s --start-interval=1s --retries=2 CMD curl $URL
        SHELL ["bash", "-ec"]
        CMD serve $PORT
        ENTRYPOINT ["init"]
        ONBUILD RUN make
        MAINTAINER Some One"""
    base = {"Env": ["OLD=old", "PATH=/bin"], "WorkingDir": "/srv", "Labels": {"base": "1"}, "Hostname": "h"}
    result = planned(text, {"a": base}, labels={"given": "option"})
    assert result.config == {
        "Env": ["OLD=new", "PATH=/bin", "A=x y", "B=old", "LEGACY=some quoted words"],
        "Labels": {"base": "1", "a b": "x y", "given": "option"},
        "ExposedPorts": {"80/tcp": {}, "8000/udp": {}, "8001/udp": {}},
        "Volumes": {"/data": {}, "/new": {}},
        "User": "app:app",
        "WorkingDir": "/srv/dir",
        "StopSignal": "SIGQUIT",
        "Healthcheck": {
            "Test": ["CMD-SHELL", "curl $URL"],
            "Interval": 90 * 10**9,
            "StartInterval": 10**9,
            "Retries": 2,
        },
        "Shell": ["bash", "-ec"],
        "Cmd": ["bash", "-ec", "serve $PORT"],
        "ArgsEscaped": True,
        "Entrypoint": ["init"],
        "OnBuild": ["RUN make"],
    }
    assert result.author == "Some One"
    assert [step.operation for step in steps(result)] == [MakeDirectory("/srv/dir", "app:app")]
    assert [entry.created_by for entry in result.history[-3:]] == [
        'CMD ["bash" "-ec" "serve $PORT"]',
        'ENTRYPOINT ["init"]',
        "MAINTAINER Some One",
    ]
    assert base["Labels"] == {"base": "1"}


def test_an_entrypoint_drops_only_an_inherited_command() -> None:
    assert "Cmd" not in planned('FROM a\nENTRYPOINT ["e"]', {"a": {"Cmd": ["sh"]}}).config
    assert "Cmd" not in planned('FROM a AS b\nCMD ["c"]\nFROM b\nENTRYPOINT ["e"]').config


def test_scratch_has_no_files_and_the_default_path() -> None:
    result = planned("FROM scratch\nWORKDIR /")
    assert (result.result, result.config) == (Scratch(), {"WorkingDir": "/", "Env": [PATH]})


def test_triggers_run_once_and_may_need_stages_and_images() -> None:
    text = "FROM a AS tools\nRUN make\nFROM triggers AS middle\nONBUILD RUN <<E\nlater\nE\nFROM middle"
    result = planned(text, {"triggers": {"OnBuild": ["COPY --from=tools a b", "COPY --from=image c d"]}})
    first, second, third = steps(result)
    assert isinstance(first.operation, Copy) and isinstance(first.operation.sources[0].tree, Step)
    assert (second.title, second.location.line) == ("[middle 3/3] ONBUILD COPY --from=image c d", 3)
    assert isinstance(third.operation, Run) and third.operation.arguments[-1] == "later\n"
    assert "OnBuild" not in result.config


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        ("FROM a AS b", {"target": "c"}, "Dockerfile has no stage 'c'; it has b"),
        ("FROM a AS b\nCOPY --from=b x y", {}, "Dockerfile:2: the stage 'b' must be defined before"),
        ("FROM a AS b\nCOPY --from=c x y\nFROM b AS c", {}, "Dockerfile:2: the stage 'c' must be defined before"),
        ("FROM a\nCOPY --from=7 x y", {}, "Dockerfile:2: the stage '7' must be defined before"),
        ("FROM a\nCOPY --from=$X x y", {}, "Dockerfile:2: from='$X' cannot use variables"),
        ("FROM $BASE", {}, "Dockerfile:1: the image '$BASE' is empty"),
        ("FROM a:$TAG", {}, "Dockerfile:1: "),
        ("FROM --platform=$X a", {}, "Dockerfile:1: '' is not a platform"),
        ("FROM a\nEXPOSE 70000", {}, "Dockerfile:2: '70000' is not a port"),
        ("FROM a\nSTOPSIGNAL NOPE", {}, "Dockerfile:2: 'NOPE' is not a signal"),
        ("FROM a\nHEALTHCHECK --timeout=5 CMD x", {}, "Dockerfile:2: --timeout '5' is not a duration"),
        ("FROM a\nHEALTHCHECK --timeout=5ns CMD x", {}, "Dockerfile:2: --timeout must be at least 1ms"),
        ("FROM a\nVOLUME $X", {}, "Dockerfile:2: a path of VOLUME is empty"),
        ("FROM a", {"configs": {"a": {"Env": [1]}}}, "Dockerfile:1: the image a has a malformed configuration"),
        ("FROM a", {"configs": {"a": {"OnBuild": ["FROM b"]}}}, "Dockerfile:1: the base has an invalid ONBUILD"),
        ("FROM a", {"build_args": {"A=": "b"}}, "'A=' cannot be a build argument"),
        ("FROM a", {"build_args": {"SOURCE_DATE_EPOCH": "now"}}, "SOURCE_DATE_EPOCH must be a number"),
        ("FROM a", {"build_args": {"BUILDKIT_SYNTAX": "other"}}, "BUILDKIT_SYNTAX: the frontend 'other'"),
    ],
)
def test_mistakes_are_refused(text: str, options: dict[str, Any], message: str) -> None:
    assert refusal(text, **options).startswith(message)


@pytest.mark.parametrize(("written", "stored"), [("/opt//shop/", "/opt//shop/"), ("opt//shop/", "/opt/shop")])
def test_an_absolute_working_directory_stays_as_it_is_written(written: str, stored: str) -> None:
    assert planned(f"FROM scratch\nWORKDIR {written}").config["WorkingDir"] == stored
