"""The commands in the documents exist, with the flags and arguments that they are shown with. Links and paths resolve."""

import contextlib
import re
from collections.abc import Iterator
from functools import cache
from itertools import takewhile
from pathlib import Path

import pytest
import typer

from tests import ROOT, command_reference
from tests.support import postgres
from tests.support.cli.parsing import parse
from tests.support.compatibility.manual import flags_by_command
from tests.support.manual import BLOCK, COMMENT, PRINTED_ADVICE, command_at

DOCUMENTS = [
    path for pattern in ("*.md", "docs/**/*.md", "compose-examples/*/README.md") for path in sorted(ROOT.glob(pattern))
]
COMMAND = re.compile(r"(?<!\S)swarmctl\s[^`]+")
INLINE_COMMAND = re.compile(r"`(swarmctl [^`\n]+)")
LINK = re.compile(r"\]\(([^)#\s]*)(?:#([^)\s]+))?\)")
HEADING = re.compile(r"^#+ (.+)", re.MULTILINE)
PAGE = re.compile(r"(?<![\w./-])(docs/[\w/-]+\.\w+)(?:#([\w-]+))?")
READS_OLD_RELEASES = ROOT / "tests/support/servers/images.py"
SOURCE_DIRECTORIES = ("agent", "orchestrator", "proto", "tests")
SOURCE_PATH = re.compile(rf"`((?:{'|'.join(SOURCE_DIRECTORIES)})/[\w./-]*|[\w./-]+\.(?:py|proto))[`:]")
POSTGRES_IMAGE = re.compile(
    r"""(?:image: *["']?|FROM |swarmctl (?:run|service create) (?:.*? )??)postgres(?::([\w.-]+))?(?![\w:/-])"""
)
POSTGRES_MOUNT = re.compile(r"(?:[\w}]:|(?:target|mountPath)[=:] ?)(/var/lib/postgresql(?:/data)?)/?(?![\w/])")
FOREIGN_PATHS = {
    "orchestrator/validation/widgets.py",  # the reader of docs/internals/extending.md creates these two
    "orchestrator/cli/commands/widgets.py",
    "tests/integration/credentials",  # in docker-py's repository
}


def commands_in(text: str) -> Iterator[str]:
    """The `swarmctl` commands in the code blocks. Each may have a pipe or a redirection behind it."""
    for block in BLOCK.findall(text):
        for line in PRINTED_ADVICE.sub("", block).replace("\\\n", " ").splitlines():
            yield from COMMAND.findall(COMMENT.sub("", line))


@pytest.mark.parametrize(
    "line",
    [
        pytest.param(line, id=f"{document.relative_to(ROOT)}: {line}")
        for document in DOCUMENTS
        for line in commands_in(document.read_text())
    ],
)
def test_a_command_in_a_document_is_right(line: str) -> None:
    with contextlib.suppress(typer.Exit):  # after --help
        parse(line)


@pytest.mark.parametrize(
    ("block", "error"),
    [
        ("$ swarmctl service list-all", "No such command 'list-all'"),
        ("$ swarmctl service ls --colour", "No such option: --colour"),
        ("$ swarmctl volume backup data more > data.tar", r"unexpected extra argument.*more\)"),
        ("swarmctl service create --replicas 3 \\\n    --colour blue web     # a comment", "No such option: --colour"),
        ("$ printf sesame | VERSION=2 swarmctl swarm join-token | cat", "Missing parameter: role"),
    ],
)
def test_a_wrong_command_is_noticed(block: str, error: str) -> None:
    (line,) = commands_in(f"Text\n\n```\n{block}\n```\n")
    with pytest.raises(Exception, match=error):
        parse(line)


def unknown_flags(line: str) -> list[str]:
    """The long flags that the line's command lacks. The line may be incomplete, and may have placeholders."""
    path, unknown = [], []
    for word in takewhile(lambda word: word not in ("--", "|"), line.split()[1:]):
        command = command_at(*path)
        if word.startswith("--") and word != "--help":
            known = {flag for each in command.params for flag in (*each.opts, *each.secondary_opts)}
            unknown += {re.split(r"[^\w-]", word)[0]} - known
        elif hasattr(command, "resolve_command"):
            if "{" in word or "|" in word:  # stands for several commands
                break
            if word in command.commands:
                path.append(word)
    return unknown


def test_the_commands_that_sentences_advise_have_their_flags() -> None:
    assert unknown_flags("swarmctl --node m1 image ls {name} --colour=red --quiet") == ["--colour"]
    sources = [path for name in ("agent", "orchestrator", "proto") for path in (ROOT / name).rglob("*.py")]
    advised = {line for path in (*DOCUMENTS, *sources) for line in INLINE_COMMAND.findall(path.read_text())}
    assert {line: flags for line in advised if (flags := unknown_flags(line))} == {}


def test_the_reference_is_up_to_date() -> None:
    for path, text in command_reference.documents().items():
        assert path.read_text() == text, "run `.venv/bin/python -m tests.command_reference`"


def test_the_reference_names_every_flag_under_its_command() -> None:
    commands = flags_by_command(ROOT)
    assert {"-q", "--stale"} <= commands["node ls"]
    for name, flags in commands.items():
        shown = [
            each for each in command_at(*name.split()).params if each.param_type_name == "option" and not each.hidden
        ]
        assert flags == {flag for each in shown for flag in (*each.opts, *each.secondary_opts)}, name


def anchors(document: Path) -> set[str]:
    """The anchors that GitHub gives to the headings."""
    headings = HEADING.findall(BLOCK.sub("", document.read_text()))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda document: str(document.relative_to(ROOT)))
def test_links_lead_to_pages_and_headings(document: Path) -> None:
    for name, anchor in LINK.findall(BLOCK.sub("", document.read_text())):
        if "://" not in name:
            target = document.parent / name if name else document
            assert target.exists(), name
            assert not anchor or anchor in anchors(target), f"{name}#{anchor}"


def missing_pages(text: str) -> list[tuple[str, str]]:
    return [
        (page, anchor)
        for page, anchor in PAGE.findall(text)
        if not (ROOT / page).exists() or (anchor and anchor not in anchors(ROOT / page))
    ]


@pytest.mark.essential
@pytest.mark.slow
def test_the_code_names_pages_and_headings_that_exist() -> None:
    sources = {ROOT / "dev", ROOT / "pyproject.toml"} | {
        file
        for directory in SOURCE_DIRECTORIES
        for file in (ROOT / directory).rglob("*")
        if file.suffix in (".py", ".proto", ".yaml", ".yml", ".html", ".js", ".service", ".sh")
    }
    sources -= {READS_OLD_RELEASES, Path(__file__)}
    assert {file: pages for file in sources if (pages := missing_pages(file.read_text()))} == {}


def test_a_missing_page_or_heading_is_noticed() -> None:
    text = "See docs/gone.md, docs/guides/going-live.md#gone and docs/guides/going-live.md#in-a-lab."
    assert missing_pages(text) == [("docs/gone.md", ""), ("docs/guides/going-live.md", "gone")]


@cache
def source_paths() -> frozenset[str]:
    """Each source and test file and their directories, also without leading directories, as in `store/kinds.py`."""
    paths = set()
    for directory in SOURCE_DIRECTORIES:
        for file in ROOT.glob(f"{directory}/**/*"):
            if file.is_file() and file.suffix != ".pyc":  # a moved package can leave its byte code behind
                parts = file.relative_to(ROOT).parts
                paths |= {"/".join(parts[start:]) for start in range(len(parts))}
                paths |= {"/".join(parts[:end]) for end in range(1, len(parts))}
    return frozenset(paths)


def missing_paths(text: str) -> list[str]:
    known = source_paths() | FOREIGN_PATHS
    return [path for path in SOURCE_PATH.findall(text) if path.rstrip("/") not in known and not (ROOT / path).is_file()]


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda document: str(document.relative_to(ROOT)))
def test_source_paths_in_a_document_exist(document: Path) -> None:
    assert missing_paths(document.read_text()) == []


def test_a_missing_path_is_noticed() -> None:
    text = "`tests/unit/`, `cli/test_documents.py`, `/etc/hosts`, `agent/gone`, `store/gone.py`, `gone.py::test_it`"
    assert missing_paths(text) == ["agent/gone", "store/gone.py", "gone.py"]


def postgres_mistakes(example: str) -> Iterator[str]:
    """An example that uses the official image must name one major version, and mount its volume at that version's path."""
    example = example.replace("\\\n", " ")
    mounts = set(POSTGRES_MOUNT.findall(example))
    for tag in POSTGRES_IMAGE.findall(example):
        if (version := re.match(r"\d+", tag)) is None:
            yield "postgres needs a version"
        elif mounts - {path := postgres.volume(int(version[0]))}:
            yield f"postgres:{tag} needs its volume at {path}"


@pytest.mark.parametrize(
    ("example", "is_wrong"),
    [
        ("image: postgres\n", True),
        ("image: postgres:latest\n", True),
        ("swarmctl run -d postgres\n", True),
        ("image: postgres:17\nvolumes: [data:/var/lib/postgresql]", True),
        ("swarmctl service create \\\n --mount source=data,target=/var/lib/postgresql/data postgres:18-alpine", True),
        ("image: postgres:18\nvolumes: [data:/var/lib/postgresql]", False),
        ("swarmctl run -v data:/var/lib/postgresql/data postgres:17 psql -U postgres", False),
    ],
)
def test_a_wrong_version_or_path_of_postgres_is_found(example: str, is_wrong: bool) -> None:
    assert any(postgres_mistakes(example)) == is_wrong


def test_each_example_of_postgres_has_a_version_and_its_path() -> None:
    examples = [(path, block) for path in DOCUMENTS for block in BLOCK.findall(path.read_text())]
    for pattern in ("*.yaml", "Dockerfile"):
        examples += [(path, path.read_text()) for path in (ROOT / "compose-examples").rglob(pattern)]
    assert [(path, mistake) for path, example in examples for mistake in postgres_mistakes(example)] == []
