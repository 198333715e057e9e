"""The types of the keys of Compose files: how each is written, its long form, and how two files merge.

`keys` is the table made of these.
"""

import difflib
import os.path
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from swarm.basics.errors import InvalidArgument
from swarm.builds.urls import is_url
from swarm.specs.syntax.fields import split_host

from orchestrator.stacks.compose import commands
from orchestrator.stacks.compose.nodes import OVERRIDE, RESET, Node, Problems, plain

MAX_SPLIT = 1 << 16  # ports that the ranges of one file name together
MAX_SHOWN = 12  # keys that an error lists
TRUTHS = {
    **dict.fromkeys(("true", "yes", "on", "y", "1"), True),
    **dict.fromkeys(("false", "no", "off", "n", "0"), False),
}
type Names = Callable[[str, str], str]  # ("volumes", "data") → what the swarm calls it
type Words = Callable[[Any, Names], Any]  # of the plain value


@dataclass
class ReadContext:
    """The state of reading one file."""

    directory: Path  # where relative paths start
    home: Path
    problems: Problems
    split_count: int = 0  # of the entries that ranges have become

    def path(self, text: str) -> str:
        """An absolute path."""
        if text == "~" or text.startswith("~/"):
            text = f"{self.home}{text[1:]}"
        return os.path.normpath(self.directory / text)


class Shape:
    """Any value. This class recognises numbers and booleans as YAML 1.2 does."""

    keeps_null = False  # whether null has a meaning; otherwise the key counts as missing

    def __init__(self) -> None:
        self.flag = ""  # of `service create`, which does the same
        self.words: Words = lambda value, names: value  # what that flag is given
        self.refusal = ""  # why the swarm cannot honour the key
        self.warning = ""  # why the swarm ignores the key
        self.harmless: Sequence[Any] = ()  # values that cause neither a refusal nor a warning
        self.description = ""  # for editors; by default the help of the flag
        self.is_for_manifests = False  # translated Kubernetes files use the key, and editors do not offer it

    def about(self, description: str) -> Self:
        self.description = description
        return self

    def for_manifests(self) -> Self:
        self.is_for_manifests = True
        return self

    def to(self, flag: str, words: Words | None = None) -> Self:
        self.flag, self.words = flag, words or self.words
        return self

    def refused(self, reason: str, *harmless: Any) -> Self:
        self.refusal, self.harmless = reason, harmless
        return self

    def ignored(self, reason: str, *harmless: Any) -> Self:
        self.warning, self.harmless = reason, harmless
        return self

    def is_harmless(self, value: Any) -> bool:
        """Whether the value needs neither a refusal nor a warning. An empty one, as of a blank variable, asks for nothing."""
        return value in ("", [], {}, *self.harmless)

    def read(self, node: Node, context: ReadContext) -> Node:
        """The long form. Raises InvalidArgument."""
        if isinstance(node.value, dict):
            return node.with_value({key: self.read(child, context) for key, child in node.value.items()})
        if isinstance(node.value, list):
            return node.with_value([self.read(child, context) for child in node.value])
        if isinstance(node.value, str):
            if node.value in ("true", "false"):
                return node.with_value(node.value == "true")
            if re.fullmatch(r"0|-?[1-9][0-9]{0,17}", node.value):
                return node.with_value(int(node.value))
        return node

    def merged(self, old: Node, new: Node) -> Node:
        """Merges the values of two files, both in the long form. `new` is from the later file."""
        return without_tags(new)


class Text(Shape):
    """A text. `check(text, name)` raises InvalidArgument for an invalid one; `words` are the only ones allowed."""

    def __init__(self, check: Callable[[str, str], object] | None = None, words: Sequence[str] = ()) -> None:
        super().__init__()
        self._check, self.choices = check, words

    def read(self, node: Node, context: ReadContext) -> Node:
        if not isinstance(node.value, str):
            raise InvalidArgument("must be a string")
        if self.choices and node.value not in self.choices:
            raise InvalidArgument(f"{node.value!r} is not known; write {' or '.join(self.choices)}")
        if self._check is not None:
            self._check(node.value, "")
        return node


class File(Text):
    """A path on this machine."""

    def read(self, node: Node, context: ReadContext) -> Node:
        return node.with_value(context.path(super().read(node, context).value))


class BuildSource(File):
    """A build context: a path on this machine, a URL, or `service:NAME`."""

    def read(self, node: Node, context: ReadContext) -> Node:
        text = Text().read(node, context).value
        return node if is_url(text) or "://" in text or text.startswith("service:") else super().read(node, context)


class Number(Text):
    def read(self, node: Node, context: ReadContext) -> Node:
        text = super().read(node, context).value
        if not re.fullmatch(r"-?[0-9]+", text.strip()):
            raise InvalidArgument(f"{text!r} is not a whole number")
        return node.with_value(int(text))


class Boolean(Text):
    def read(self, node: Node, context: ReadContext) -> Node:
        text = super().read(node, context).value
        if text.lower() not in TRUTHS:
            raise InvalidArgument(f"{text!r} is neither true nor false")
        return node.with_value(TRUTHS[text.lower()])


class Command(Shape):
    """A command, as a list of words. A text is split, but no shell runs it. The later file replaces all, also with null."""

    keeps_null = True

    def read(self, node: Node, context: ReadContext) -> Node:
        if node.value is None:
            return node
        if isinstance(node.value, list):
            return Texts().read(node, context)
        if not isinstance(node.value, str):
            raise InvalidArgument("must be a string or a list of words")
        commands.check_no_operator(node.value)
        return node.with_value([node.with_value(word) for word in commands.split(node.value)])


class ExactCommand(Command):
    """A command in one of the swarm's own keys. It gets a warning if a shell would read it differently.

    Compose's keys get none, because files for Compose rely on that."""

    def read(self, node: Node, context: ReadContext) -> Node:
        if isinstance(node.value, str):
            text = commands.continued(node.value)
            node = replace(node, value=text, has_lines=commands.has_lines(text))
        found = super().read(node, context)
        if node.value and (warning := commands.shell_warning(plain(node))):
            context.problems.warn(node, warning)
        return found


class LineOrWords(Shape):
    """A text for the shell of the container, or words that need no shell."""

    def read(self, node: Node, context: ReadContext) -> Node:
        return (Texts() if isinstance(node.value, list) else Text()).read(node, context)


class HealthTest(Command):
    """The test of a health check. A text is for the shell of the container."""

    def read(self, node: Node, context: ReadContext) -> Node:
        if isinstance(node.value, str):
            return node.with_value([node.with_value("CMD-SHELL"), node])
        found = super().read(node, context)
        if found.value and found.value[0].value not in ("NONE", "CMD", "CMD-SHELL"):
            raise InvalidArgument(f"begins with {found.value[0].value!r}; a list begins with CMD, CMD-SHELL or NONE")
        return found


class Items(Shape):
    """A list. An entry with the key of an earlier one replaces it; without keys, equal entries count once.

    `split` makes several values of one entry, as of a range of ports. `alone`: a text may stand without a list.
    """

    def __init__(
        self,
        item: Shape,
        key: Callable[[Node], Any] | None = None,
        split: Callable[[Node], list[Any]] | None = None,
        *,
        alone: bool = False,
    ) -> None:
        super().__init__()
        self.item = item
        self._key = key or _comparable
        self._split, self.alone = split, alone

    def read(self, node: Node, context: ReadContext) -> Node:
        if isinstance(node.value, str) and self.alone:
            node = node.with_value([node])
        if not isinstance(node.value, list):
            raise InvalidArgument("must be a list")
        found = []
        for child in node.value:
            with context.problems.at(child):
                if child.value is None:
                    raise InvalidArgument("an entry of this list is empty; remove it")
                found += [self.item.read(child.with_value(value), context) for value in self._values(child, context)]
        return self._unique(node, found)

    def _values(self, entry: Node, context: ReadContext) -> list[Any]:
        """The values that one entry stands for. Raises InvalidArgument once, when the file has too many."""
        if self._split is None:
            return [entry.value]
        if context.split_count > MAX_SPLIT:
            return []
        values = self._split(entry)
        context.split_count += len(values)
        if context.split_count > MAX_SPLIT:
            raise InvalidArgument(f"the file names more than {MAX_SPLIT:,} ports; write fewer or shorter ranges")
        return values

    def merged(self, old: Node, new: Node) -> Node:
        return self._unique(new, [*old.value, *new.value])

    def _unique(self, node: Node, items: list[Node]) -> Node:
        return node.with_value(list({self._key(item): item for item in items}.values()))


def _comparable(node: Node) -> Any:
    if isinstance(node.value, dict):
        return tuple((key, _comparable(child)) for key, child in sorted(node.value.items()))
    if isinstance(node.value, list):
        return tuple(_comparable(child) for child in node.value)
    return node.value


class Texts(Items):
    """A list of texts; one alone may stand without a list."""

    def __init__(self) -> None:
        super().__init__(Text(), alone=True)

    def _unique(self, node: Node, items: list[Node]) -> Node:
        return node.with_value(items)  # `echo a a` has two

    def merged(self, old: Node, new: Node) -> Node:
        return super()._unique(new, [*old.value, *new.value])


class Hosts(Texts):
    """Lines of /etc/hosts, in the long form `NAME=ADDRESS`. A name may have several; a later file replaces all of them."""

    def read(self, node: Node, context: ReadContext) -> Node:
        if isinstance(node.value, dict):
            entries = [
                address.with_value(f"{name}={address.value}")
                for name, child in node.value.items()
                for address in (child.value if isinstance(child.value, list) else [child])
            ]
            return node.with_value(entries)
        found = super().read(node, context)
        for entry in found.value:
            if not all(split_host(entry.value)):
                context.problems.error(entry, f"{entry.value!r} is not NAME=ADDRESS")
        return found.with_value([entry.with_value("=".join(split_host(entry.value))) for entry in found.value])

    def merged(self, old: Node, new: Node) -> Node:
        replaced = {_host_name(entry) for entry in new.value}
        return super().merged(old.with_value([entry for entry in old.value if _host_name(entry) not in replaced]), new)


def _host_name(entry: Node) -> str:
    return str(entry.value).partition("=")[0]


class Table(Shape):
    """A mapping whose keys the user chooses. `from_list`: what a name in a list stands for, if a list is allowed."""

    def __init__(
        self, item: Shape, *, null: bool = False, from_list: Mapping[str, Any] | None = None, listed: bool = False
    ) -> None:
        super().__init__()
        self.item = item
        self._null = null  # whether a value may be null
        self._from_list, self.listed = from_list, listed

    def read(self, node: Node, context: ReadContext) -> Node:
        value = node.value
        if isinstance(value, list) and self.listed:
            value = self._named(value, context)
        if not isinstance(value, dict):
            raise InvalidArgument(f"must be a mapping{' or a list' if self.listed else ''}")
        found = {}
        for key, child in value.items():
            with context.problems.at(child):
                if child.tag == RESET or (child.value is None and self._null):
                    found[key] = child
                elif child.value is None:
                    raise InvalidArgument("must not be empty; write its settings, or remove it")
                else:
                    found[key] = self.item.read(child, context)
        return node.with_value(found)

    def _named(self, items: list[Node], context: ReadContext) -> dict[str, Node]:
        found = {}
        for item in items:
            if not isinstance(item.value, str):
                context.problems.error(item, "must be a name")
                continue
            fields = self._from_list
            found[item.value] = item.with_value(
                None if fields is None else {key: item.with_value(text) for key, text in fields.items()}
            )
        return found

    def merged(self, old: Node, new: Node) -> Node:
        return merged_mapping(old, new, lambda key: self.item)


class Pairs(Table):
    """A mapping from text to text, or a list of `NAME=VALUE`. `bare` is what a name without a value has."""

    def __init__(self, bare: str | None = "", item: Text | None = None) -> None:
        super().__init__(item or Text(), null=True, listed=True)
        self.item.keeps_null = True
        self._bare = bare

    def read(self, node: Node, context: ReadContext) -> Node:
        found = super().read(node, context)
        return found.with_value(
            {
                key: child.with_value(self._bare) if child.value is None and not child.tag else child
                for key, child in found.value.items()
            }
        )

    def _named(self, items: list[Node], context: ReadContext) -> dict[str, Node]:
        found = {}
        for item in items:
            name, equals, value = item.value.partition("=") if isinstance(item.value, str) else ("", "", "")
            if not name:
                context.problems.error(item, "is not NAME=VALUE")
            else:
                found[name] = item.with_value(value if equals else None)
        return found


class Record(Shape):
    """A mapping with known keys. `short`: the key that a text alone stands for, or a function that makes the fields of it.

    Further keys must begin with `x-`.
    """

    def __init__(
        self, fields: Mapping[str, Shape], short: str | Callable[[str], Mapping[str, Any]] = "",
        required: Sequence[str] = (), defaults: Mapping[str, str] | None = None,
    ) -> None:  # fmt: skip
        super().__init__()
        self.fields = fields
        self.short, self.required, self._defaults = short, required, defaults or {}

    def read(self, node: Node, context: ReadContext) -> Node:
        value = node.value
        if isinstance(value, str) and self.short:
            made = {self.short: value} if isinstance(self.short, str) else self.short(value)
            value = {key: _as_nodes(node, part) for key, part in made.items()}
        if not isinstance(value, dict):
            raise InvalidArgument(f"must be a mapping{' or a string' if self.short else ''}")
        for key in self.required:
            if key not in value:
                raise InvalidArgument(f"{key} is missing; add it")
        found = {}
        for key, child in {**{key: node.with_value(text) for key, text in self._defaults.items()}, **value}.items():
            with context.problems.at(child):
                shape = self.shape_of(key)
                if child.tag == RESET or (child.value is None and shape.keeps_null):
                    found[key] = child
                elif child.value is not None:
                    found[key] = shape.read(child, context)
                elif isinstance(shape, Items):
                    raise InvalidArgument("a list must not be empty here; leave the key out, or write []")
        return node.with_value(found)

    def shape_of(self, key: str) -> Shape:
        if key in self.fields:
            return self.fields[key]
        if key.startswith("x-"):
            return Shape()
        offered = [name for name, shape in self.fields.items() if not shape.is_for_manifests]
        near = difflib.get_close_matches(key, offered, 1)
        hint = f"; do you mean {near[0]}?" if near else "; remove it, or begin its name with x-"
        if not near and len(offered) <= MAX_SHOWN:
            hint = f"; possible are {', '.join(offered)}"
        raise InvalidArgument(f"{key!r} is not known here{hint}")

    def merged(self, old: Node, new: Node) -> Node:
        return merged_mapping(old, new, self.shape_of)


def _as_nodes(node: Node, value: Any) -> Node:
    if isinstance(value, Mapping):
        return node.with_value({key: _as_nodes(node, part) for key, part in value.items()})
    return node.with_value(value)


def merged_mapping(old: Node, new: Node, shape_of: Callable[[str], Shape]) -> Node:
    """Two mappings key by key. `!reset` removes what came before, `!override` replaces it."""
    found = dict(old.value or {})
    for key, child in (new.value or {}).items():
        if child.tag == RESET:
            found.pop(key, None)
        elif child.tag == OVERRIDE or key not in found or found[key].value is None:
            found[key] = without_tags(child)
        elif child.value is not None or shape_of(key).keeps_null:
            found[key] = shape_of(key).merged(found[key], child)
    return new.with_value(found)


def without_tags(node: Node) -> Node:
    """Applies `!reset` and `!override` to a value that has no earlier one to merge with."""
    value = node.value
    if isinstance(value, dict):
        value = {key: without_tags(child) for key, child in value.items() if child.tag != RESET}
    elif isinstance(value, list):
        value = [without_tags(child) for child in value if child.tag != RESET]
    return replace(node, value=value, tag="")
