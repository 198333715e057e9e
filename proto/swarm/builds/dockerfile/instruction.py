"""A parsed instruction, whose variables are not expanded yet."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from swarm.basics.errors import InvalidArgument


@dataclass(frozen=True)
class Location:
    file: str
    line: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}"


@dataclass(frozen=True)
class HereDocument:
    opening: str  # as written: `<<-"EOF"`
    name: str
    written: str  # its lines, without the one that ends it
    strips_tabs: bool
    expands: bool

    @property
    def content(self) -> str:
        return "\n".join(line.lstrip("\t") for line in self.written.split("\n")) if self.strips_tabs else self.written


@dataclass(frozen=True)
class Instruction:
    name: str  # in upper case
    location: Location
    text: str  # as written, with its continuation lines joined
    flags: Mapping[str, tuple[str, ...]]  # a switch has the value "true" or "false"
    # A command in shell form is one argument. ENV and LABEL: NAME=VALUE. HEALTHCHECK: the configuration's `Test`.
    arguments: tuple[str, ...]
    is_json: bool = False
    documents: tuple[HereDocument, ...] = ()
    is_trigger: bool = False  # it comes from an ONBUILD of the stage's base

    def flag(self, name: str, default: str = "") -> str:
        return self.flags.get(name, (default,))[0]

    def with_documents(self, line: str) -> str:
        """`line`, followed by the here-documents as a shell expects them."""
        return line + "".join(f"\n{document.written}{document.name}" for document in self.documents)


@contextmanager
def located(location: Location | str) -> Iterator[None]:
    """Puts the location in front of a refusal."""
    try:
        yield
    except InvalidArgument as error:
        raise InvalidArgument(f"{location}: {error}") from None
