"""Base classes for the settings of a service. Each knows its flags, its field in the spec, how to merge changes, what
is allowed, and how to show it.

`One` holds a single value, `Switch` a boolean, `Many` a list and `Pairs` a map. Most settings are one line in the
tables of `containers` and `services`. Those with special rules are subclasses beside the tables.

The command line and Compose files pass the user's input as `Given`: flag names without dashes, and their values. A new
service uses `env`, a change uses `env-add` and `env-rm`. `apply` handles both.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from google.protobuf.message import Message

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import check_count, refuse
from swarm.specs.syntax.fields import assignments, labels
from swarm.specs.syntax.removals import no_match, remove_keys
from swarm.specs.syntax.values import Check, Text
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import ServiceSpec

MAX_ITEMS = 1024  # in one list

# A string, a list of strings or a bool, by the flag's name: {"limit-memory": "64m", "env-add": ["A=1"]}
type Given = Mapping[str, Any]


class Flag(NamedTuple):
    """A flag for the command line."""

    name: str  # without dashes
    metavar: str  # empty: the flag takes no value
    help: str
    short: str = ""  # one letter
    repeated: bool = False
    negated: bool = False  # there is also `--no-NAME`
    completes: str = ""  # the kind of object whose names complete it, for example "network"


class SettingContext(NamedTuple):
    """The environment, files and lookups that settings may use while they parse the user's input."""

    environment: Mapping[str, str] = {}  # for variables without a value
    read_text: Callable[[str], str] = str  # reads a file that a setting names
    warn: Callable[[str], object] = str  # shows the user a warning
    network_id: Callable[[str], str] = str  # finds the id of a network, because stored specs use ids
    other_routes: Callable[[ServiceSpec], Sequence[Route]] = lambda spec: ()  # those of the other services


class Setting:
    """The base class of all settings. It has no flags and does nothing."""

    title = ""  # the name in `inspect --pretty`; empty: not shown

    def flags(self, *, new: bool) -> Sequence[Flag]:
        """The flags for `service create` if `new`, else for `service update`."""
        return ()

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        """Writes the given values into the spec and changes nothing else. Raises InvalidArgument,
        FailedPrecondition."""

    def check(self, spec: ServiceSpec) -> None:
        """Raises InvalidArgument if the spec has a value that is not allowed."""

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        """The value as lines of text; none if it is not set. `names` maps object ids to names."""
        return ()


class Field(Setting):
    """A setting in a single field of the spec. `path` is the path of the field, for example `task.limits.pids`."""

    def __init__(self, flag: str, path: str, title: str = "") -> None:
        self.flag, self.path, self.title = flag, path, title

    def owner(self, spec: ServiceSpec) -> Any:
        """The message that contains the field."""
        return field_at(spec, self.path)[0]

    def value(self, spec: ServiceSpec) -> Any:
        return value_at(spec, self.path)

    def assign(self, spec: ServiceSpec, value: Any) -> None:
        owner, name = field_at(spec, self.path)
        if isinstance(value, Message):
            getattr(owner, name).CopyFrom(value)
        elif isinstance(value, list):
            held = getattr(owner, name)
            if list(held) != value:  # any write creates the message around the list, and that would replace the tasks
                del held[:]
                held.extend(value)
        else:
            setattr(owner, name, value)


class One(Field):
    """A single value. If it is not set, `inspect --pretty` shows `unset`, or nothing if `unset` is empty."""

    def __init__(
        self, flag: str, path: str, type_: Text, help_: str, *, title: str = "", short: str = "", unset: str = ""
    ) -> None:
        super().__init__(flag, path, title)
        self.type, self.help, self.short, self.unset = type_, help_, short, unset

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag(self.flag, self.type.metavar, self.help, self.short),)

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if self.flag in given:
            self.assign(spec, self.type.parse(given[self.flag], f"--{self.flag}"))

    def check(self, spec: ServiceSpec) -> None:
        value = self.value(spec)
        if value is not None:
            self.type.check(self.path, value)

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        value = self.value(spec)
        text = self.unset if value is None else self.type.show(value)
        return (text,) if text else ()


class Switch(Field):
    """A boolean, with the flags `--NAME` and `--no-NAME`. If NAME begins with "no-", `--NAME=false` switches it off."""

    def __init__(self, flag: str, path: str, help_: str, *, title: str = "", short: str = "") -> None:
        super().__init__(flag, path, title)
        self.help, self.short = help_, short

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag(self.flag, "", self.help, self.short, negated=not self.flag.startswith("no-")),)

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if self.flag in given:
            self.assign(spec, bool(given[self.flag]))

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return ("yes",) if self.value(spec) else ()


class Several(Field):
    """The base of lists and maps. They have `--NAME` for a new service, and `--NAME-add` and `--NAME-rm` for a change.

    `noun` ("a name server") is used in the help of the flags for changes. `removed` is the metavar of `--NAME-rm`.
    """

    def __init__(
        self, flag: str, path: str, metavar: str, help_: str, *,
        noun: str, title: str = "", short: str = "", removed: str = "", completes: str = "",
    ) -> None:  # fmt: skip
        super().__init__(flag, path, title)
        self.metavar, self.help, self.short = metavar, help_, short
        self.noun, self.removed, self.completes = noun, removed or metavar, completes
        self.add, self.rm = f"{flag}-add", f"{flag}-rm"

    def flags(self, *, new: bool) -> Sequence[Flag]:
        if new:
            return (Flag(self.flag, self.metavar, self.help, self.short, repeated=True, completes=self.completes),)
        return (
            Flag(self.add, self.metavar, f"Add {self.noun}", self.short, repeated=True, completes=self.completes),
            Flag(self.rm, self.removed, f"Remove {self.noun}", repeated=True, completes=self.completes),
        )


class Many(Several):
    """A list. A new item replaces the one with the same key. `--NAME-rm` takes keys."""

    def __init__(
        self, flag: str, path: str, metavar: str, help_: str, *,
        noun: str, title: str = "", short: str = "", removed: str = "", completes: str = "",
        parse: Callable[[str, str], Any] = lambda text, where: text,
        key: Callable[[Any], str] = str,
        parse_removed: Callable[[str, str], str] = lambda text, where: text,
        show_removed: Callable[[Any], str] | None = None,
        show: Callable[[Any], str] = str,
        check: Check | None = None,
        maximum: int = MAX_ITEMS,
        lines: bool = False,
    ) -> None:  # fmt: skip
        """`parse(text, where)` makes an item, `parse_removed` a key, and `check(field, item)` checks an item. With
        `lines`, each item is shown on its own line. `show_removed` gives the word that removes an item, if not its key."""
        super().__init__(
            flag, path, metavar, help_, noun=noun, title=title, short=short, removed=removed, completes=completes
        )
        self._parse, self._key, self._parse_removed = parse, key, parse_removed
        self._show, self._show_removed, self._check = show, show_removed or key, check
        self._maximum, self._lines = maximum, lines

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        created, added, removed = (given.get(flag) or () for flag in (self.flag, self.add, self.rm))
        if not (created or added or removed):
            return
        items = [*(self.value(spec) or ()), *self.parsed(created, f"--{self.flag}", context)]
        entries = self.removable(spec) if removed else {}
        for word in dict.fromkeys(removed):
            before, items = len(items), self.without(items, word, context)
            if len(items) == before:
                context.warn(no_match(f"--{self.rm}", word, entries))
        self.assign(spec, self.merged(items, self.parsed(added, f"--{self.add}", context)))

    def parsed(self, texts: Iterable[str], where: str, context: SettingContext) -> list[Any]:
        """Parses the user's values into items."""
        return [self._parse(text, where) for text in texts]

    def without(self, items: list[Any], word: str, context: SettingContext) -> list[Any]:
        """The items that are left after `--NAME-rm WORD`."""
        key = self._parse_removed(word, f"--{self.rm}")
        return [item for item in items if self._key(item) != key]

    def removable(self, spec: ServiceSpec) -> dict[str, str]:
        """The text of each item, by the word that removes it."""
        return {str(self._show_removed(item)): self._show(item) for item in self.value(spec) or ()}

    def merged(self, items: list[Any], added: Iterable[Any]) -> list[Any]:
        """New items replace those with the same key. The others are appended."""
        fresh = {self._key(item): item for item in added}
        return [*(fresh.pop(self._key(item), item) for item in items), *fresh.values()]

    def check(self, spec: ServiceSpec) -> None:
        items = self.value(spec) or ()
        check_count(self.path, len(items), self._maximum)
        if self._check is not None:
            for item in items:
                self._check(self.path, item)

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        texts = [self._show(item) for item in self.value(spec) or ()]
        return texts if self._lines else filter(None, (" ".join(texts),))


class Pairs(Several):
    """A map from text to text, written as `KEY=VALUE`."""

    def __init__(
        self, flag: str, path: str, help_: str, *,
        noun: str, check: Check, title: str = "", short: str = "", values_needed: bool = False, lines: bool = False,
    ) -> None:  # fmt: skip
        """`check(field, map)` checks the whole map."""
        super().__init__(flag, path, "KEY=VALUE", help_, noun=noun, title=title, short=short, removed="KEY")
        self._check, self._values_needed, self._lines = check, values_needed, lines

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        parse = assignments if self._values_needed else labels
        held = getattr(*field_at(spec, self.path))
        remove_keys(held, given.get(self.rm) or (), f"--{self.rm}", context.warn)
        for flag in (self.flag, self.add):
            if given.get(flag):
                held.update(parse(given[flag], f"--{flag}"))

    def check(self, spec: ServiceSpec) -> None:
        self._check(self.path, self.value(spec) or {})

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        held = self.value(spec) or {}
        texts = [f"{key}={held[key]}" for key in sorted(held)]
        return texts if self._lines else filter(None, (" ".join(texts),))


class Section(NamedTuple):
    """Settings that `inspect --pretty` shows together. If `title` is empty, they have no heading."""

    title: str
    settings: Sequence[Setting]

    def lines(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterator[tuple[str, str]]:
        """Title and value of each setting that has something to show."""
        for setting in self.settings:
            if setting.title:
                for text in setting.show(spec, names):
                    yield setting.title, text


def field_at(message: Any, path: str) -> tuple[Any, str]:
    """The message that contains the field at `path`, and the field's name."""
    *parents, name = path.split(".")
    for parent in parents:
        message = getattr(message, parent)
    return message, name


def value_at(message: Message, path: str) -> Any:
    """The value of a field, or None if it is not set. Only `optional` numbers can be set to 0."""
    owner, name = field_at(message, path)
    value = getattr(owner, name)
    has_presence = owner.DESCRIPTOR.fields_by_name[name].has_presence
    return value if (owner.HasField(name) if has_presence else value) else None


def exclude(given: Given, flag: str, others: Iterable[str]) -> None:
    """Raises InvalidArgument if `flag` was given together with one of `others`."""
    for other in others:
        if other in given:
            raise InvalidArgument(f"--{flag} and --{other} exclude each other")


def unique(field: str, keys: Iterable[Any], problem: str) -> None:
    """Raises InvalidArgument if a key appears twice. `problem` may contain `{}` for the key."""
    seen = set()
    for key in keys:
        if key in seen:
            raise refuse(field, problem.format(key))
        seen.add(key)
