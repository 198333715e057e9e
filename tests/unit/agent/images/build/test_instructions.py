"""Build instructions on their way to buildah."""

from __future__ import annotations

import subprocess
import tracemalloc

import pytest
from swarm.errors import InvalidArgument

from agent.images.build.arguments import with_cache_keys
from agent.images.build.instructions import (
    DOCUMENTS,
    MAX_BYTES,
    MAX_LINE,
    File,
    check_changes,
    check_lines,
    for_buildah,
    without_build_id,
)


def test_changes_of_a_commit_only_set_the_configuration() -> None:
    check_changes(['cmd ["sh"]', "ENV A=1 \\\n B=2", ""])
    for change in ("RUN true", "ENV A=1\nCOPY a b", "A=1"):
        with pytest.raises(InvalidArgument, match="is not a valid change command"):
            check_changes([change])


def test_copies_lose_their_link_flag() -> None:
    text = "COPY --link a b\nadd --chmod=755 \\\n  # why\n  --link=true --from=x a --link b\n"
    assert for_buildah(text)[0] == "COPY a b\nadd --chmod=755   --from=x a --link b\n"


@pytest.mark.parametrize(
    ("instruction", "printed"),
    [
        ("RUN <<EOF\n# it's 100%s\nA='a\\nb'\n\nprintf '%s\\n' \"$A\" \\\n c\nEOF\n", "a\\nb\nc\n"),
        ("RUN <<-'END'\n\tcat <<X\n\tx\n\tX\n\tEND\n", "x\n"),
        ("RUN <<EOF\r\necho a\r\nEOF\r\n", "a\n"),
        ("RUN A=1 && \\\n cat <<A && cat << 'B'\n$A\nA\n$A\nCOPY --link a b\nB\n", "1\n$A\nCOPY --link a b\n"),
    ],
)
def test_a_script_becomes_one_line_that_does_the_same(instruction: str, printed: str) -> None:
    first, run, last = for_buildah(f"FROM a\n{instruction}USER b")[0].split("\n")
    assert (first, last) == ("FROM a", "USER b")
    assert subprocess.check_output(["sh", "-c", run.removeprefix("RUN ")], text=True) == printed


def test_a_script_keeps_the_flags_of_its_step() -> None:
    assert for_buildah("RUN --mount=type=secret,id=a <<E\ntrue\nE")[0].startswith("RUN --mount=type=secret,id=a eval ")


@pytest.mark.parametrize(
    "text",
    [
        "FROM a\r\n\r\n# COPY --link a b \\\r\nRUN a \\\r\n  b",
        "RUN echo ' <<E' \" <<E\" $((1 << 2))\nE\n",
        "RUN cat <<UNFINISHED\nUSER a\n",
        "RUN echo \\\n  COPY --link a b\n",
        "COPY <<E /file\nCOPY --link $A b\nE\n",
        "COPY a <<E /directory/\nb\nE\n",
    ],
)
def test_everything_else_stays(text: str) -> None:
    assert for_buildah(text) == (text, [])


def test_copied_documents_become_files() -> None:
    text, files = for_buildah(
        "ADD --link --chmod=600 <<-a.txt <<'b' /etc/\n\t\\$A costs 5$\n\ta.txt\n\t$B\\n\nb\nUSER a\n"
    )
    assert files == [File("a.txt", "$A costs 5$\n"), File("b", "\t$B\\n\n")]
    assert text == f"COPY --chmod=600 --from={DOCUMENTS} {files[0].path} {files[1].path} /etc/\nUSER a\n"


def test_a_script_that_names_its_interpreter_is_mounted_and_its_step_changes_with_it() -> None:
    text, (file,) = for_buildah("RUN <<E\n#!/usr/bin/python3\nprint('$A')\nE\n")
    assert file == File("E", "#!/usr/bin/python3\nprint('$A')\n", 0o755)
    assert f"from={DOCUMENTS},source={file.path}," in text
    assert for_buildah("RUN <<E\n#!/usr/bin/python3\nprint('$B')\nE\n")[0] != text


@pytest.mark.parametrize(
    ("text", "cached"),
    [
        ("RUN --mount=type=bind,target=/src make\n", False),
        ("run --mount=target=/src make\n", False),
        ("RUN --mount=type=cache,target=/c \\\n # why\n\n --mount=from=first,type=bind,target=/src make\n", False),
        ("RUN --mount=type=$KIND,target=/src <<E\nmake\nE\n", False),
        ("RUN --mount=type=bind,target=/src <<E\n#!/bin/sh\nE\n", False),
        ("# escape=`\nRUN --network=none `\n --mount=type=bind,target=/src make\n", False),
        ("RUN --mount=type=cache,target=/c --mount=id=a,type=secret make\n", True),
        ("RUN echo --mount=type=bind\n", True),
        ("RUN <<E\n#!/bin/sh\nE\n", True),
    ],
)
def test_only_steps_with_bind_mounts_differ_between_builds(text: str, cached: bool) -> None:
    first, second = for_buildah(text, "1")[0], for_buildah(text, "2")[0]
    assert (first == second) is cached
    assert without_build_id(first) == without_build_id(second)


def test_a_line_that_buildah_would_not_read_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="line 2 of the Dockerfile is longer than 65,535 bytes"):
        check_lines("FROM a\nRUN " + "ö" * (MAX_LINE // 2))
    with pytest.raises(InvalidArgument, match="longer than"):
        check_changes(["ENV A=" + "x" * MAX_LINE, "USER 33"])
    continued = "COPY --link " + "name \\\n" * 20_000 + "/\n"
    with pytest.raises(InvalidArgument, match="the instruction 'COPY name name"):
        check_lines(for_buildah(continued)[0], continued)


@pytest.mark.parametrize(
    ("start", "repeated"),
    [
        ("LABEL a=", "x"),
        ('RUN "', "x"),
        ("RUN ", "--a "),
        ("ARG ", " "),
        ("", "RUN cat <<NEVER_ENDS\n"),
        ("RUN \\\n", "# a comment\n"),
    ],
)
def test_a_large_dockerfile_takes_little_memory(start: str, repeated: str) -> None:
    text = start + repeated * (MAX_BYTES // 8 // len(repeated)) + "x"
    tracemalloc.start()
    try:
        with_cache_keys(for_buildah(text)[0], {})
        assert tracemalloc.get_traced_memory()[1] < 40 * len(text)
    finally:
        tracemalloc.stop()
