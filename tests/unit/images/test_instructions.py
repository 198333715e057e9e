"""Build instructions on their way to buildah."""

from __future__ import annotations

import subprocess

import pytest
from swarm.errors import InvalidArgument

from agent.images.instructions import check_changes, for_buildah


def test_changes_of_a_commit_only_set_the_configuration() -> None:
    check_changes(['cmd ["sh"]', "ENV A=1 \\\n B=2", ""])
    for change in ("RUN true", "ENV A=1\nCOPY a b", "A=1"):
        with pytest.raises(InvalidArgument, match="is not a valid change command"):
            check_changes([change])


def test_copies_lose_their_link_flag() -> None:
    text = "COPY --link a b\nadd --chmod=755 \\\n  # why\n  --link=true --from=x a --link b\n"
    assert for_buildah(text) == "COPY a b\nadd --chmod=755   --from=x a --link b\n"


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
    first, run, last = for_buildah(f"FROM a\n{instruction}USER b").split("\n")
    assert (first, last) == ("FROM a", "USER b")
    assert subprocess.check_output(["sh", "-c", run.removeprefix("RUN ")], text=True) == printed


def test_a_script_keeps_the_flags_of_its_step() -> None:
    assert for_buildah("RUN --mount=type=secret,id=a <<E\ntrue\nE").startswith("RUN --mount=type=secret,id=a eval ")


@pytest.mark.parametrize(
    "text",
    [
        "FROM a\r\n\r\n# COPY --link a b \\\r\nRUN a \\\r\n  b",
        "RUN echo ' <<E' \" <<E\" $((1 << 2))\nE\n",
        "RUN cat <<UNFINISHED\nUSER a\n",
        "RUN echo \\\n  COPY --link a b\n",
        "COPY <<E /file\nCOPY --link a b\nE\n",
        "RUN <<E\n#!/usr/bin/python3\nE\n",
    ],
)
def test_everything_else_stays(text: str) -> None:
    assert for_buildah(text) == text
