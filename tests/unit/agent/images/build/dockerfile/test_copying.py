"""COPY and ADD."""

import pytest

from agent.images.build.graph import Context, Copy, Download, Git, Selection, Text
from tests.support.images.dockerfile_plans import last, refusal

DIGEST = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("written", "destination"),
    [(".", "/app/"), ("sub", "/app/sub"), ("sub/.", "/app/sub/"), ("../$X/", "/x/"), ("//a//b", "/a/b"), ("/", "/")],
)
def test_the_destination_is_absolute_and_keeps_its_slash(written: str, destination: str) -> None:
    assert last(Copy, f"WORKDIR /app\nARG X=x\nCOPY a {written}").destination == destination


def test_flags() -> None:
    copy = last(Copy, "ARG X=x\nCOPY --chown=$X:1 --chmod=u+x,go=rX --link --exclude=*.md --exclude=$X --parents a /")
    assert copy == Copy((Selection(Context(), "/a"),), "/", "x:1", "u+x,go=rX", ("*.md", "x"), parents=True, link=True)


@pytest.mark.parametrize(
    ("written", "selection"),
    [
        ("COPY ../a/./*.py /", Selection(Context(), "/a/*.py", climbs=True)),
        ('COPY ["a b/", "/"]', Selection(Context(), "/a b")),
        ("COPY --parents ./a/./b/* /", Selection(Context(), "/a/./b/*")),
        ("ADD a.tar /", Selection(Context(), "/a.tar", unpack=True)),
        ("ADD --unpack=false a.tar /", Selection(Context(), "/a.tar")),
        ("COPY <<A /\n'$X' \\$X\nA", Selection(Text("A", b"'x' $X\n"), "/")),
        ('ADD <<- "A" /\n\t$X\n\tA', Selection(Text("A", b"$X\n"), "/")),
        ("ADD http://h /", Selection(Download("http://h", "__unnamed__"), "/")),
        (
            f"ADD --unpack --checksum={DIGEST} https://h/a%20b.tar?q=/ /",
            Selection(Download("https://h/a%20b.tar?q=/", "a b.tar", DIGEST), "/", unpack=True),
        ),
        ("ADD --keep-git-dir --checksum=abc git@h:r.git#v1:d /", Selection(Git("git@h:r.git#v1:d", True, "abc"), "/")),
        ("ADD https://h/r.git?branch=b /", Selection(Git("https://h/r.git?branch=b"), "/")),
    ],
)
def test_sources(written: str, selection: Selection) -> None:
    assert last(Copy, f"ARG X=x\n{written}").sources == (selection,)


@pytest.mark.parametrize(
    ("written", "message"),
    [
        ("COPY https://h/a /", "COPY cannot download"),
        ("COPY --chmod=999 a /", "--chmod=999 is invalid"),
        ("COPY a <<A\nA", "COPY needs a destination"),
        ("COPY <<../A /\n../A", "the here-document becomes a file, which cannot be named"),
        (f"ADD --checksum={DIGEST} a /", "--checksum needs exactly one source"),
        ("ADD --checksum=abc https://h/a /", "--checksum='abc' is not a digest"),
        ("ADD --checksum=main https://h/r.git /", "--checksum='main' is not the hash of a commit"),
    ],
)
def test_mistakes_are_refused(written: str, message: str) -> None:
    assert refusal(f"FROM a\n{written}").startswith(f"Dockerfile:2: {message}")
