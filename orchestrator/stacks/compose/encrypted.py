"""Turns the values that SOPS has encrypted into secrets.

A value stays encrypted while the files are loaded, so the model, `stack config` and errors cannot show it. It may stand
for a whole variable, which then names a new secret, or be in the content of a secret. Only `Decrypter` gets the plain
value, when the specs of the secrets are made.
"""

import os.path
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, NamedTuple

from swarm.basics.errors import InvalidArgument, NotFound
from swarm.specs.containers.secret_variables import SCHEME
from swarm.specs.syntax.checks import MAX_NAME
from swarm.specs.syntax.env_files import Value, secret_entries
from swarm.text.decoding import decoded, unix_lines

from orchestrator.stacks.compose.finishing import derived_name
from orchestrator.stacks.compose.interpolation import interpolated
from orchestrator.stacks.compose.nodes import Node, Problems, is_manifest
from orchestrator.stacks.compose.syntaxes import from_base64
from orchestrator.stacks.sops import formats
from orchestrator.stacks.sops.decryption import decrypted_values, with_values
from orchestrator.stacks.sops.formats import MARK, METADATA, KeyPath, SopsFile, as_bytes, is_comment, is_encrypted

type DataKey = Callable[[SopsFile, bool], bytes | None]
"""Takes a file, and whether the user's own keys count. Raises NotFound if no key fits. None: leave the file encrypted."""

_DIGEST = 8  # characters that keep the name of a variable's secret unique
_IN_CONTENT = re.compile(re.escape(MARK).encode() + rb"[\w:,+/=]*\]")
_MISPLACED = "an encrypted value can only be the whole value of a variable, or be in the content of a secret"

_DOLLAR = (
    "an encrypted value keeps each `$` as it is, unlike a value in a plain env file; "
    "write {name}='FINAL VALUE' with `sops edit`"
)


class _Value(NamedTuple):
    file: SopsFile
    source: str  # the file's path
    line: int
    path: KeyPath
    content: Callable[[Any], bytes]  # of its secret, from the decrypted value


@dataclass
class EncryptedValues:
    """Collects the encrypted values from the files of a project. The methods raise InvalidArgument."""

    by_text: dict[str, _Value] = field(default_factory=dict)

    def of_env_file(self, text: str, path: str, *, is_raw: bool = False) -> str:
        """The text without the metadata of SOPS."""
        for file in formats.read(text, path):
            if file.format != "dotenv":
                raise InvalidArgument(
                    f"{path} was encrypted as {file.format}; encrypt it with `--input-type dotenv --output-type dotenv`"
                )
            self._add(file, path, text, lambda _: _raw_variable if is_raw else _variable)
            text = re.sub(f"(?m)^{METADATA}_.*", "", text)
        return text

    def of_documents(self, documents: list[Node], text: str, path: str, shown: str) -> list[Node]:
        """The documents of a Compose file or a manifest, without the metadata of SOPS."""
        if not (files := formats.read(text, shown)):
            return documents
        for file in files:
            self._add(file, path, text, lambda keys: _base64 if keys[:1] == ("data",) else _text)
        return [_opened(each) if each.get(METADATA) else each for each in documents]

    def _add(
        self, file: SopsFile, source: str, text: str, content: Callable[[KeyPath], Callable[[Any], bytes]]
    ) -> None:
        for path, value in formats.leaves(file.documents):
            if is_encrypted(value):
                line = text.count("\n", 0, text.find(value)) + 1
                self.by_text[value] = _Value(file, source, line, path, content(path))

    def as_secrets(self, model: Node, directory: str, variables: Mapping[str, str], problems: Problems) -> Node:  # noqa: C901
        """The finished model, in which each encrypted variable names a secret. Reports the other encrypted values."""
        if not self.by_text:
            return model
        stack, secrets = model.get("name"), dict(model.value.get("secrets", Node({})).value)

        def variable(name: str, node: Node) -> Node:
            text = variables.get(name, "") if node.value is None else node.value
            if (value := self.by_text.get(text)) is None:
                return node
            place = (os.path.relpath(value.source, directory) if value.source != "-" else "-", *value.path)
            readable = re.sub(r"[^A-Za-z0-9_]", "-", value.path[-1])[: max(0, MAX_NAME - len(stack) - _DIGEST - 2)]
            key = f"{readable}-{sha256(repr(place).encode()).hexdigest()[:_DIGEST]}"
            secrets[key] = node.with_value({"name": derived_name(node, stack, key), "content": node.with_value(text)})
            return node.with_value(SCHEME + key)

        def replaced(node: Node, key: str) -> Node:
            if isinstance(node.value, list):
                return node.with_value([replaced(child, "") for child in node.value])
            if not isinstance(node.value, dict):
                return node
            if key == "environment":
                return node.with_value({name: variable(name, child) for name, child in node.value.items()})
            return node.with_value({name: replaced(child, name) for name, child in node.value.items()})

        services = model.value["services"]
        services = services.with_value({key: replaced(each, "") for key, each in services.value.items()})
        found = {**model.value, "services": services, **({"secrets": Node(secrets)} if secrets else {})}
        for key, section in found.items():
            if key.startswith("x-"):
                continue
            for path, node in _marked(section):
                if not (section.value is secrets and path[1:] == ("content",)):
                    problems.error(node, _MISPLACED)
        return model.with_value(found)


def _marked(node: Node, path: KeyPath = ()) -> Iterator[tuple[KeyPath, Node]]:
    """The nodes with an encrypted text in their value or key."""
    if isinstance(node.value, dict | list):
        children = node.value.items() if isinstance(node.value, dict) else (("", each) for each in node.value)
        for key, child in children:
            yield from [(path, node)] if MARK in key else _marked(child, (*path, key))
    elif isinstance(node.value, str) and MARK in node.value:
        yield path, node


def _opened(document: Node) -> Node:
    """The document without the metadata and comments of SOPS.

    A Secret gets all encrypted values as `stringData`, because they are not base64 yet."""
    fields = {key: _without_comments(child) for key, child in document.value.items() if key != METADATA}
    if not is_manifest(document):
        return document.with_value(fields)
    for path, node in _marked(document.with_value(fields)):
        if document.get("kind") != "Secret" or len(path) != 2 or path[0] not in ("data", "stringData"):
            raise InvalidArgument(
                f"{node.file}:{node.line}: {node.key}: only the values of a Secret can be encrypted; "
                "put it into a file of its own, and encrypt that with `--encrypted-regex '^(data|stringData)$'`"
            )
    data, texts = (fields.get(key, document.with_value(None)) for key in ("data", "stringData"))
    if isinstance(data.value, dict) and isinstance(texts.value or {}, dict):
        moved = {key: node for key, node in data.value.items() if is_encrypted(node.value)}
        fields["data"] = data.with_value({key: node for key, node in data.value.items() if key not in moved})
        fields["stringData"] = texts.with_value({**moved, **(texts.value or {})})
    return document.with_value(fields)


def _without_comments(node: Node) -> Node:
    if isinstance(node.value, dict):
        return node.with_value({key: _without_comments(child) for key, child in node.value.items()})
    if isinstance(node.value, list):
        return node.with_value([_without_comments(child) for child in node.value if not is_comment(child.value)])
    return node


def _text(value: Any) -> bytes:
    return as_bytes(str(value).lower() if isinstance(value, bool) else str(value))


def _base64(value: Any) -> bytes:
    return from_base64(str(value))


def _raw_variable(value: Any) -> bytes:
    return as_bytes(formats.dotenv_value(value).removesuffix("\r"))


def _variable(value: Any) -> bytes:
    """The value of a variable, without its quotes and its comment. `$` is an ordinary character."""
    return as_bytes(_parsed(value).text)


def _parsed(value: Any) -> Value:
    (_, _, parsed), *_ = secret_entries(f"NAME={formats.dotenv_value(value)}")
    return parsed


def _differs_unencrypted(value: Any) -> bool:
    """Whether a plain env file would give the variable another value."""
    parsed = _parsed(value)
    try:
        return interpolated(parsed.template, {}) != parsed.text
    except InvalidArgument:
        return True


class Decrypter:
    """Gives the contents of secrets. It asks for the key of each file once. The methods raise InvalidArgument."""

    def __init__(self, values: EncryptedValues, data_key: DataKey, problems: Problems) -> None:
        self._values, self._data_key, self._problems = values.by_text, data_key, problems
        self._opened: dict[SopsFile, Mapping[str, Any] | None] = {}

    def value(self, data: bytes) -> bytes:
        """The content of a secret that is a variable, or is written in the files."""
        # The swarm has no empty secrets, but a variable does not get the line break at the end.
        return data and (_IN_CONTENT.sub(self._plain, data) or b"\n")

    def _plain(self, found: re.Match[bytes]) -> bytes:
        data, text = found[0], found[0].decode()
        if (value := self._values.get(text)) is None:
            if found.start() == 0:
                raise InvalidArgument("its content was encrypted as a part of another file; deploy the original files")
            return data
        if value.file not in self._opened:
            self._opened[value.file] = self._required(value.file)
        if (values := self._opened[value.file]) is None:
            return data
        try:
            if value.content is _variable and _differs_unencrypted(values[text]):
                name = value.path[0].split()[-1]  # without `export`
                self._problems.warn(Node(None, value.file.name, value.line, name), _DOLLAR.format(name=name))
            return value.content(values[text])
        except InvalidArgument:  # its message may quote the value
            raise InvalidArgument(
                f"{value.file.name}: the value of {'.'.join(value.path)} is not valid there; correct it with `sops edit`"
            ) from None

    def file(self, entry: Node, data: bytes) -> bytes:
        """The content of a secret with `file`.

        Some containers decrypt a file themselves. So without `x-sops`, only a file for the swarm's key is decrypted."""
        wanted, name = entry.get("x-sops"), entry.get("file")
        if wanted is False:
            return data
        text = unix_lines(decoded(data, name, "replace"))  # a secret may have any bytes, unless it is decrypted
        try:
            files = formats.read(text, name)
        except InvalidArgument as error:
            if wanted or self._is_for_stack(text, name):
                raise
            self._problems.warn(entry, f"not decrypted: {error}")
            return data
        if not any(each.recipients for each in files) and self._is_for_stack(text, name):
            raise InvalidArgument(
                f"{name} is for the stack's key, but is damaged or has key groups; encrypt it again with `--age`, "
                "or write `x-sops: false` if the containers decrypt it"
            )
        if not files and not wanted:
            return data
        if len(files) != 1:
            raise InvalidArgument(
                f"{name} is not one file that SOPS has encrypted as YAML, JSON, dotenv or binary; "
                "encrypt it with `sops`, or leave out x-sops"
            )
        try:
            values = self._required(files[0]) if wanted else self._open(files[0], with_own_keys=False)
        except NotFound:
            self._problems.warn(
                entry,
                "the containers get this file still encrypted, because it is not for the stack's key; "
                "write `x-sops: true` to decrypt it with your own key, or `x-sops: false` if they decrypt it",
            )
            return data
        if values is None:
            return data
        decoded(data, name)  # refuses the bytes that were replaced above
        return formats.written(files[0], with_values(files[0].documents, values))

    def _is_for_stack(self, text: str, name: str) -> bool:
        file = formats.only_recipients(text, name)
        try:
            return bool(file.recipients and self._data_key(file, False))
        except NotFound:
            return False

    def _required(self, file: SopsFile) -> Mapping[str, Any] | None:
        try:
            return self._open(file, with_own_keys=True)
        except NotFound as error:
            raise InvalidArgument(str(error)) from error

    def _open(self, file: SopsFile, *, with_own_keys: bool) -> Mapping[str, Any] | None:
        key = self._data_key(file, with_own_keys)
        return None if key is None else decrypted_values(file, key)
