"""Ignore files and the wildcards of COPY choose the same files as in Docker."""

import os
import random
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.builds.patterns import Ignored, escape, read_ignore_file, select

from tests.support.trees import random_path, random_pattern, random_tree, write_tree


@pytest.mark.parametrize(
    ("patterns", "path", "ignored"),
    [
        (["*.log"], "a.log", True), (["*.log"], "d/a.log", False), (["**/*.log"], "d/e/a.log", True),
        (["**/*.log"], "a.log", True), (["d"], "d/e/f", True), (["d/"], "d/e", True), (["/d"], "d", True),
        (["d"], "dd", False), (["d/**"], "d/e", True), (["d/**"], "d", False), (["d/**/f"], "d/f", True),
        (["d", "!d/keep"], "d/keep", False), (["!d/keep", "d"], "d/keep", True), (["d", "! d/keep"], "d/keep", False),
        (["a?c"], "abc", True), (["a?c"], "a/c", False), (["a[0-9]"], "a5", True), (["a[^0-9]"], "a5", False),
        (["a[!0-9]"], "a5", True), (["a[!0-9]"], "ab", False), (["a[[]"], "a[", True), (["a[0"], "a[0", True),
        (["[[a]"], "a", True), (["[[][[]...a]]"], "[[...a]]", True),
        (["a.c"], "abc", False), (["d/*/f"], "d/e/f", True), (["d/*/f"], "d/e/e/f", False), (["a+(b)"], "a+(b)", True),
        (["./d"], "d", True), (["*"], "anything/below", True), ([r"\*"], "a", False), ([r"\*"], "*", True),
        (["**.key"], "sub/server.key", True), (["**/key"], "monkey", False), (["sub//token"], "sub/token", True),
        (["x/../d"], "d", True), (["."], "d", False), (["**"], "d/e", True), (["*"], ".hidden", True),
        (["?"], "é", True), (["*.txt"], "two\nlines.txt", True), (["*.txt"], "caf\udce9.txt", True),
        (["caf\udce9"], "caf\udce9", True), (["caf\udce9"], "caf\udce8", False),
    ],
)  # fmt: skip
def test_patterns_of_an_ignore_file(patterns: list[str], path: str, ignored: bool) -> None:
    assert Ignored(patterns).covers(path) is ignored


def test_an_ignore_file_may_have_a_byte_order_mark_and_crlf() -> None:
    data = b"\xef\xbb\xbf# comment\r\n\r\n  /a//b/  \r\n! ./c\r\n #name\r\n"
    assert read_ignore_file(data) == ["a/b", "!c", "#name"]
    assert read_ignore_file("secrets\r\n".encode("utf-16")) == ["secrets"]
    with pytest.raises(InvalidArgument, match="save it as UTF-8"):
        read_ignore_file("secrets".encode("utf-16-le"))


@pytest.mark.parametrize("pattern", ["[z-a]", "!"])
def test_a_malformed_pattern_is_named(pattern: str) -> None:
    with pytest.raises(InvalidArgument) as raised:
        Ignored(["fine", pattern])
    assert f"the pattern {pattern!r} of the ignore file" in str(raised.value)


def test_huge_patterns_are_refused() -> None:
    with pytest.raises(InvalidArgument, match="limit of 4096 characters"):
        Ignored(["[" * 5000])


def test_patterns_with_many_stars_are_answered() -> None:
    """A matcher that backtracks would never finish these."""
    assert not Ignored(["*a" * 50 + "b"]).covers("a" * 250)
    assert not Ignored(["**/a/" * 50 + "b"]).covers("a/" * 200 + "c")


@pytest.mark.parametrize("seed", range(10))
def test_any_text_is_a_pattern_or_is_refused(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(100):
        text = "".join(rng.choices("ab/*?[]^!-\\. é", k=rng.randint(1, 8)))
        try:
            Ignored(read_ignore_file(text.encode())).may_differ_below(random_path(rng))
        except InvalidArgument as error:
            assert "the pattern" in str(error)
        name = f"x{text.replace('/', '')}x"
        assert Ignored([escape(name)]).covers(name)


PROJECT = {
    "app/main.py": "", "app/main.pyc": "", "app/deep/x.py": "", "notes/a.md": "", "notes/keep.md": "", "go.mod": "",
    "go.sum": "", "current": "-> releases/latest", "releases/latest": "-> /releases/2", "releases/1/f": "",
    "releases/2/f": "", "loop": "-> loop", "out": "-> ../outside", "[id]/page": "",
}  # fmt: skip


@pytest.mark.parametrize(
    ("patterns", "ignore", "expected"),
    [
        (["go.*"], [], "go.mod go.sum"),
        (["/app/deep/x.py", "missing", "missing/*"], [], "app app/deep app/deep/x.py"),
        (["app"], ["**/*.pyc", "app/deep"], "app app/main.py"),
        (["notes"], ["notes", "!notes/keep.md"], "notes notes/keep.md"),
        (["notes/a.md"], ["notes"], ""),
        (["*/*.md"], ["notes", "!**/keep.md"], "notes notes/keep.md"),
        (["current"], [], "current releases releases/2 releases/2/f releases/latest"),
        (["current/f"], ["releases/latest"], "current releases"),
        (["loop", "out", "out/secret", "../outside"], [], "loop out"),
        (["**/x.py"], [], "app app/deep app/deep/x.py"),
        ([escape("[id]/page")], [], "[id] [id]/page"),
        (["."], ["*", "!go.mod"], "go.mod"),
    ],
)
def test_what_sources_need(patterns: list[str], ignore: list[str], expected: str, tmp_path: Path) -> None:
    write_tree(tmp_path, {"outside/secret": ""})
    root = write_tree(tmp_path / "context", PROJECT)
    assert [path for path, _ in select(root, patterns, Ignored(ignore))] == expected.split()


def test_directories_that_cannot_matter_are_not_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_tree(tmp_path, {"src/a": "", "node_modules/big/file": "", "logs/old/x": "", "logs/keep": ""})
    read, listdir = [], os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: (read.append(os.path.relpath(path, tmp_path)), listdir(path))[1])
    select(tmp_path, ["."], Ignored(["!**/file", "node_modules", "logs", "!logs/keep"]))
    assert read == [".", "logs", "src"]
    read.clear()
    select(tmp_path, ["src/*"])
    assert read == ["src"]


@pytest.mark.parametrize("seed", range(40))
def test_skipping_directories_loses_no_file(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    write_tree(tmp_path, random_tree(rng))
    everything = [
        os.path.relpath(Path(directory, name), tmp_path)
        for directory, names, files in os.walk(tmp_path)
        for name in names + files
    ]
    for _ in range(10):
        ignored = Ignored([rng.choice(["", "!"]) + random_pattern(rng) for _ in range(rng.randint(1, 5))])
        kept = {path for path in everything if not ignored.covers(path)}
        parents = {str(parent) for path in kept for parent in Path(path).parents[:-1]}
        assert [path for path, _ in select(tmp_path, ["."], ignored)] == sorted(kept | parents)
        some = {path for path, _ in select(tmp_path, [random_pattern(rng), random_path(rng)], ignored)}
        assert some <= kept | parents
