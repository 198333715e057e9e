"""The syntax of a Dockerfile: lines, encodings, directives, flags and here-documents."""

import json
import random

import pytest
from swarm.builds.dockerfile.parsing import parse

from agent.images.build.graph import BindMount, Run, Text
from tests.support.images.dockerfile_plans import last, planned, refusal, steps


@pytest.mark.parametrize(
    ("written", "script"),
    [
        ("run  echo # no comment", "echo # no comment"),
        ("RUN a \\\n  # a comment \\\n\n  b\\  \nc", "a   bc"),
        ("RUN a \\", "a"),
        ("RUN echo \\\\\nENV A=1", "echo \\\\"),
        ("RUN [ -f x ] && y", "[ -f x ] && y"),
        ("RUN ['a']", "['a']"),
        ("RUN --network=none -- --help", "--help"),
        ("RUN <<EOF\n# kept\n\na \\\nEOF", "# kept\n\na \\\n"),
        ("RUN <<-'EOF'\n\t\t$a\n\tEOF", "$a\n"),
        ("RUN <<EOF\n EOF\nEOF", " EOF\n"),
        ("RUN cat << EOF >/f\nx\nEOF", "cat << EOF >/f\nx\nEOF"),
        ('RUN cat <<A && \\\ncat 3<<-"B"\n1\nA\n\t2\n\tB', 'cat <<A && cat 3<<-"B"\n1\nA\n\t2\nB'),
        ("RUN echo '<<A' \"x <<B\" $((1<<2)) $(( 1 << 2 )) <<<C", "echo '<<A' \"x <<B\" $((1<<2)) $(( 1 << 2 )) <<<C"),
    ],
)
def test_the_shell_gets_the_command_as_written(written: str, script: str) -> None:
    assert last(Run, written).arguments == ("/bin/sh", "-c", script)


def test_a_script_that_names_its_interpreter_is_mounted() -> None:
    run = last(Run, "RUN <<EOF\n#!/usr/bin/env python3\nprint()\nEOF")
    assert run.arguments == ("/bin/sh", "-c", "/dev/pipes/EOF")
    assert run.mounts == (BindMount("/dev/pipes", Text("EOF", b"#!/usr/bin/env python3\nprint()\n", 0o755)),)


def test_a_script_that_is_too_long_for_an_argument_is_mounted() -> None:
    script = "echo 0123456789\n" * 10_000
    run = last(Run, f"RUN <<EOF\n{script}EOF")
    assert run.arguments == ("/bin/sh", "-c", ". /dev/pipes/script")
    assert run.mounts == (BindMount("/dev/pipes", Text("script", script.encode())),)


def test_the_escape_directive_counts_only_at_the_top() -> None:
    assert planned("#  ESCAPE = `\nFROM a\nUSER c:\\`\n`$x").config["User"] == "c:\\$x"
    assert planned("# a comment\n# escape=`\nFROM a\nUSER b\\\nc").config["User"] == "bc"


@pytest.mark.parametrize("frontend", [":1", ":1.7-labs", "", "-upstream:master", ":1.4@sha256:" + "0" * 64])
@pytest.mark.parametrize("registry", ["", "docker.io/", "mirror.example:5000/"])
def test_dockers_own_frontend_is_accepted(registry: str, frontend: str) -> None:
    assert len(parse(f"# syntax={registry}docker/dockerfile{frontend}\nFROM a".encode(), "Dockerfile").stages) == 1


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_ends_make_no_difference(encoding: str, line_end: str) -> None:
    text = "# escape=`\nFROM a\nENV A=é `\n B=2\nRUN <<EOF\nx\nEOF\n"
    saved = ("\ufeff" if encoding == "utf-16-be" else "") + text.replace("\n", line_end)
    assert parse(saved.encode(encoding), "Dockerfile") == parse(text.encode(), "Dockerfile")


def test_the_byte_order_marks_of_joined_files_are_dropped_except_in_here_documents() -> None:
    assert planned("\ufeffFROM a\n\ufeff# note\n\ufeffUSER b".encode()).config["User"] == "b"
    assert last(Run, "RUN <<EOF\n\ufeffx\nEOF").arguments[-1] == "\ufeffx\n"


def test_only_comments_may_have_another_encoding() -> None:
    assert planned(b"# Andr\xe9\nFROM a\nUSER b").config["User"] == "b"
    assert refusal(b"FROM a\nUSER Andr\xe9").startswith("Dockerfile:2: the instruction has a null byte or is not UTF-8")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("# nothing\n", "Dockerfile has no FROM"),
        ("RUN x\nFROM a", "Dockerfile:1: RUN needs a FROM"),
        ("# syntax=example/other:1\nFROM a", "Dockerfile:1: the frontend 'example/other:1' is not supported"),
        ("# syntax=docker/dockerfile:2\nFROM a", "Dockerfile:1: the frontend"),
        ("# syntax=mydocker/dockerfile:1\nFROM a", "Dockerfile:1: the frontend"),
        ("# escape=x\nFROM a", "Dockerfile:1: the escape character"),
        ("# escape=`\n# escape=`\nFROM a", "Dockerfile:2: the parser directive escape is given twice"),
        ("FROM a\n\nCOPPY a b", "Dockerfile:3: 'COPPY' is not an instruction; did you mean COPY?"),
        ("FROM a\nRUN x \\\n y\n && z", "Dockerfile:4: '&&' is not an instruction; if it continues a line"),
        ("FROM a b", "Dockerfile:1: the arguments of FROM"),
        ("FROM a AS 1st", "Dockerfile:1: '1st' cannot name a stage"),
        ("FROM a\nRUN <<EOF\nx\n EOF", "Dockerfile:2: the here-document has no end"),
        ("FROM a\nRUN <<EOF\nx\nEOF\nUSER", "Dockerfile:5: the arguments of USER"),
        ("FROM a\nCOPY --form=b c d", "Dockerfile:2: COPY has no flag '--form'; it has --chmod"),
        ("FROM a\nADD --from=b c d", "Dockerfile:2: ADD has no flag '--from'"),
        ("FROM a\nCOPY --from b c d", "Dockerfile:2: --from needs a value"),
        ("FROM a\nCOPY --link --link c d", "Dockerfile:2: --link is given twice"),
        ("FROM a\nCOPY --link=yes c d", "Dockerfile:2: --link must be true or false"),
        ("FROM a\nCOPY c", "Dockerfile:2: the arguments of COPY"),
        ("FROM a\nENV A", "Dockerfile:2: the arguments of ENV"),
        ("FROM a\nENV A=b c", "Dockerfile:2: the arguments of ENV"),
        ("FROM a\nSHELL bash -c", "Dockerfile:2: the arguments of SHELL"),
        ('FROM a\nCMD ["sleep", 1]', "Dockerfile:2: the JSON array may only contain strings"),
        ('FROM a\nCMD ["\\u0000"]', "Dockerfile:2: the instruction has a null byte"),
        ("FROM a\nHEALTHCHECK true", "Dockerfile:2: the arguments of HEALTHCHECK"),
        ("FROM a\nONBUILD FROM b", "Dockerfile:2: the arguments of ONBUILD"),
        ("FROM a\nONBUILD COPY b", "Dockerfile:2: the arguments of COPY"),
    ],
)
def test_mistakes_are_refused_with_their_line(text: str, message: str) -> None:
    assert refusal(text).startswith(message)


@pytest.mark.parametrize("seed", range(10))
def test_layout_does_not_change_what_runs(seed: int) -> None:
    rng = random.Random(seed)
    commands = [["".join(rng.choices("ab \"'$#\\<é\n", k=rng.randrange(8))) for _ in range(3)] for _ in range(30)]
    text = "FROM a\n"
    for command in commands:
        text += rng.choice(["", "\n", "  # a comment \\\n", "\t"]) + rng.choice(["RUN ", "run\t", "Run  "])
        text += "[" + rng.choice([",", ", \\\n", ",\\ \t\n# a comment\n\n"]).join(map(json.dumps, command)) + "]\n"
    runs = [step.operation for step in steps(planned(text))]
    assert [list(run.arguments) for run in runs if isinstance(run, Run)] == commands
