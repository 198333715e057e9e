"""Parses a Dockerfile into stages of instructions. It checks everything that does not depend on variables."""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from difflib import get_close_matches
from typing import Literal

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import Instruction, Location, located
from swarm.builds.dockerfile.limits import MAX_INSTRUCTIONS, MAX_SOURCES
from swarm.builds.dockerfile.reading import DockerfileReader, check_text, decode
from swarm.specs.images.references import split_reference
from swarm.text.escaping import quoted

type _Flags = Mapping[str, Literal["value", "values", "switch"]]
_COPY_FLAGS: _Flags = {"chown": "value", "chmod": "value", "link": "switch", "exclude": "values"}
_FLAGS: Mapping[str, _Flags] = {
    "ADD": {**_COPY_FLAGS, "checksum": "value", "keep-git-dir": "switch", "unpack": "switch"},
    "COPY": {**_COPY_FLAGS, "from": "value", "parents": "switch"},
    "FROM": {"platform": "value"},
    "HEALTHCHECK": dict.fromkeys(("interval", "timeout", "start-period", "start-interval", "retries"), "value"),
    "RUN": {"mount": "values", "network": "value", "security": "value", "device": "values"},
}
_USAGE = {
    "ADD": "SOURCE... DESTINATION",
    "ARG": "NAME[=DEFAULT]...",
    "CMD": '["PROGRAM", "ARGUMENT"]',
    "COPY": "SOURCE... DESTINATION",
    "ENTRYPOINT": '["PROGRAM", "ARGUMENT"]',
    "ENV": "NAME=VALUE..., with quotes around a value that has spaces",
    "EXPOSE": "PORT[/PROTOCOL]...",
    "FROM": "IMAGE [AS NAME]",
    "HEALTHCHECK": "[OPTIONS] CMD COMMAND, or HEALTHCHECK NONE",
    "LABEL": "NAME=VALUE..., with quotes around a value that has spaces",
    "MAINTAINER": "NAME",
    "ONBUILD": "INSTRUCTION, which cannot be FROM, MAINTAINER or ONBUILD",
    "RUN": "COMMAND",
    "SHELL": '["PROGRAM", "ARGUMENT"]',
    "STOPSIGNAL": "SIGNAL",
    "USER": "USER[:GROUP]",
    "VOLUME": "PATH...",
    "WORKDIR": "PATH",
}
_STAGE_NAME = re.compile(r"[a-z][a-z0-9_.-]*")
_BLANKS = re.compile(r"[ \t\v\f\r]+")


@dataclass(frozen=True)
class Stage:
    start: Instruction  # its FROM
    instructions: tuple[Instruction, ...]

    @property
    def name(self) -> str:
        return self.start.arguments[2].lower() if len(self.start.arguments) == 3 else ""


@dataclass(frozen=True)
class Dockerfile:
    file: str
    escape: str
    directives: Mapping[str, tuple[str, Location]]
    arguments: tuple[Instruction, ...]  # the ARGs before the first FROM
    stages: tuple[Stage, ...]
    empty_continuations: frozenset[Location]
    check_comments: Mapping[int, str]  # by the line of their instruction


def parse(data: bytes, file: str) -> Dockerfile:
    """Parses a Dockerfile. Raises InvalidArgument. `file` is the name for messages."""
    reader = DockerfileReader(decode(data, file), file)
    if "syntax" in reader.directives:
        frontend, location = reader.directives["syntax"]
        with located(location):
            check_frontend(frontend.split()[0])
    arguments: list[Instruction] = []
    stages: list[list[Instruction]] = []
    for instruction in read_instructions(reader):
        if instruction.name == "FROM":
            stages.append([instruction])
        elif stages:
            stages[-1].append(instruction)
        elif instruction.name == "ARG":
            arguments.append(instruction)
        else:
            raise InvalidArgument(f"{instruction.location}: {instruction.name} needs a FROM before it")
    if not stages:
        raise InvalidArgument(f"{file} has no FROM instruction; begin it with FROM IMAGE")
    return Dockerfile(
        file,
        reader.escape,
        reader.directives,
        tuple(arguments),
        tuple(Stage(start, tuple(rest)) for start, *rest in stages),
        frozenset(reader.empty_continuations),
        reader.check_comments,
    )


def check_frontend(image: str) -> None:
    """Accepts version 1 of Docker's own frontend, from any registry or mirror."""
    reference = split_reference(image)
    is_dockers, tag = (
        f"/{reference.path}".endswith(("/docker/dockerfile", "/docker/dockerfile-upstream")),
        reference.tag,
    )
    if not is_dockers or not re.fullmatch(r"(?:1(?:[.-].*)?|latest|labs|experimental|master(?:-labs)?)?", tag):
        raise InvalidArgument(f"the frontend {quoted(image)} is not supported; only docker/dockerfile:1 is")


def parse_trigger(text: str, location: Location) -> Instruction:
    """Parses an ONBUILD trigger of a base. `location` is the FROM that runs it."""
    with located(location):
        instructions = list(read_instructions(DockerfileReader(text, "ONBUILD of the base")))
        if len(instructions) != 1 or instructions[0].name in ("FROM", "MAINTAINER", "ONBUILD"):
            raise InvalidArgument(f"the base has an invalid ONBUILD trigger: {quoted(text)}")
    return replace(instructions[0], location=location, is_trigger=True)


def read_instructions(reader: DockerfileReader) -> Iterator[Instruction]:
    for count, (location, text) in enumerate(reader.instructions()):
        with located(location):
            if count == MAX_INSTRUCTIONS:
                raise InvalidArgument(f"the file has more than the limit of {MAX_INSTRUCTIONS:,} instructions")
            check_text(text)
            instruction = _instruction(text, location, reader)
        yield instruction


def _instruction(text: str, location: Location, reader: DockerfileReader) -> Instruction:
    keyword, rest = _first_word(text)
    name = keyword.upper()
    if name not in _USAGE:
        similar = get_close_matches(name[:20], _USAGE, 1, 0.7)
        hint = (
            f"did you mean {similar[0]}?" if similar else f"if it continues a line, end that one with {reader.escape}"
        )
        raise InvalidArgument(f"{quoted(keyword)} is not an instruction; {hint}")
    flags, rest = _flags(name, rest, reader.escape)
    if name == "ONBUILD":
        if _first_word(rest)[0].upper() in ("", "FROM", "MAINTAINER", "ONBUILD"):
            raise _usage(name)
        return Instruction(name, location, text, flags, (_instruction(rest, location, reader).with_documents(rest),))
    listed = _json(rest) if name in ("ADD", "CMD", "COPY", "ENTRYPOINT", "RUN", "SHELL", "VOLUME") else None
    documents = reader.documents(rest) if listed is None and name in ("ADD", "COPY", "RUN") else ()
    if name != "RUN":
        for document in documents:
            rest = rest.replace(document.opening, "".join(document.opening.split()))
    arguments = _arguments(name, rest, reader.escape) if listed is None else listed
    if len(arguments) < {"ADD": 2, "COPY": 2, "CMD": 0, "ENTRYPOINT": 0}.get(name, 1):
        raise _usage(name)
    if (len(arguments) - 1 if name in ("ADD", "COPY") else len(flags.get("mount", ()))) > MAX_SOURCES:
        raise InvalidArgument(
            f"{name} has more than the limit of {MAX_SOURCES:,} sources or mounts; name their directory"
        )
    return Instruction(name, location, text, flags, tuple(arguments), listed is not None, documents)


def _usage(name: str) -> InvalidArgument:
    return InvalidArgument(f"the arguments of {name} are not valid; write {name} {_USAGE[name]}")


def _first_word(text: str) -> tuple[str, str]:
    word, *rest = _BLANKS.split(text, maxsplit=1)
    return word, "".join(rest)


def _words(text: str, escape: str) -> Iterator[re.Match[str]]:
    """Splits at spaces outside quotes. The words keep their quotes and escape characters."""
    mark = re.escape(escape)
    return re.finditer(rf"""(?:{mark}.|'[^']*+'?|"(?:{mark}.|[^"])*+"?|\S)++""", text)


def _flags(name: str, text: str, escape: str) -> tuple[dict[str, tuple[str, ...]], str]:
    """The flags at the start of `text`, and the rest."""
    known = _FLAGS.get(name, {})
    flags: dict[str, list[str]] = {}
    end = 0
    if not text.startswith("--"):
        return {}, text.strip()
    for word in _words(text, escape):
        if not word[0].startswith("--"):
            break
        end = word.end()
        if word[0] == "--":
            break
        flag, equals, value = _unquoted(word[0][2:], escape).partition("=")
        if flag not in known:
            others = f"it has {', '.join(f'--{other}' for other in sorted(known))}" if known else "it has no flags"
            raise InvalidArgument(f"{name} has no flag {quoted('--' + flag)}; {others}")
        if flag in flags and known[flag] != "values":
            raise InvalidArgument(f"--{flag} is given twice; remove one")
        if known[flag] == "switch":
            value = value.lower() if equals else "true"
            if value not in ("true", "false"):
                raise InvalidArgument(f"--{flag} must be true or false, not {quoted(value)}")
        elif not equals:
            raise InvalidArgument(f"--{flag} needs a value; write --{flag}=VALUE")
        flags.setdefault(flag, []).append(value)
    return {flag: tuple(values) for flag, values in flags.items()}, text[end:].strip()


def _unquoted(word: str, escape: str) -> str:
    kept, quote, characters = [], "", iter(word)
    for character in characters:
        if character == escape:
            kept.append(next(characters, ""))
        elif character in (quote or "'\""):
            quote = "" if quote else character
        else:
            kept.append(character)
    return "".join(kept)


def _json(text: str) -> list[str] | None:
    """The arguments in JSON form. None if `text` is no JSON array, and so is in shell form."""
    if not text.startswith("["):
        return None
    try:
        items: list[str] = json.loads(text)
    except ValueError, RecursionError:
        return None
    if not all(isinstance(item, str) for item in items):
        raise InvalidArgument("the JSON array may only contain strings; put each argument in double quotes")
    check_text("".join(items))
    return items


def _arguments(name: str, text: str, escape: str) -> list[str]:
    """The arguments of an instruction that is not in JSON form. Empty if they are not valid."""
    if not text or name == "SHELL":
        return []
    if name in ("ARG", "ENV", "LABEL"):
        return _assignments(name, text, escape)
    if name == "HEALTHCHECK":
        return _health_test(text)
    if name == "FROM":
        return _base_and_name(_BLANKS.split(text))
    return _BLANKS.split(text) if name in ("ADD", "COPY", "EXPOSE", "VOLUME") else [text]


def _assignments(name: str, text: str, escape: str) -> list[str]:
    words = [word[0] for word in _words(text, escape)]
    if name != "ARG" and words and "=" not in words[0]:  # the older form, ENV NAME VALUE
        key, value = _first_word(text)
        return [f"{key}={value}"] if value else []
    is_valid = all(not word.startswith("=") and (name == "ARG" or "=" in word) for word in words)
    return words if is_valid else []


def _health_test(text: str) -> list[str]:
    kind, command = _first_word(text)
    if kind.upper() == "NONE" and not command:
        return ["NONE"]
    listed = _json(command)
    if kind.upper() != "CMD" or not command or listed == []:
        return []
    return ["CMD", *listed] if listed else ["CMD-SHELL", command]


def _base_and_name(words: list[str]) -> list[str]:
    if len(words) != 3 or words[1].upper() != "AS":
        return words if len(words) == 1 else []
    if not _STAGE_NAME.fullmatch(words[2].lower()):
        raise InvalidArgument(
            f"{quoted(words[2])} cannot name a stage; begin with a letter, and use letters, digits, '_', '.' and '-'"
        )
    return words
