"""Reads files that SOPS has encrypted, and writes their decrypted content. The content decides the format, not the name."""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any, Literal

import yaml
from swarm.basics.errors import InvalidArgument

MARK = "ENC[AES256_GCM,"  # begins each encrypted value
METADATA = "sops"  # its key in a document; in a dotenv file, the prefix of its variables
_WORDS = {"true": True, "false": False, "null": None, "~": None, "": None}
_FLOAT = re.compile(r"-?[0-9]+(\.[0-9]+|(\.[0-9]+)?e[-+][0-9]+)")
_TIME = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[-+][0-9:]+)")
_RECIPIENT = re.compile(r"-----BEGIN AGE ENCRYPTED FILE-----([^-]*)|recipient\W+(age1\w+)")

type KeyPath = tuple[str, ...]  # the keys that lead to a value; lists add nothing


class Time(str):
    """A timestamp of YAML, as it is written."""

    __slots__ = ()


@dataclass(frozen=True, eq=False)
class SopsFile:
    name: str  # for messages
    format: Literal["yaml", "json", "dotenv", "binary"]
    documents: Sequence[Any]  # without the metadata; of a dotenv file, one for each variable
    recipients: dict[str, str]  # the encrypted data key, by age's public key
    mac: str
    modified: str
    mac_only_encrypted: bool


def is_encrypted(value: Any) -> bool:
    return isinstance(value, str) and value.startswith(MARK)


def is_comment(value: Any) -> bool:
    """Whether the value is an encrypted comment. SOPS turns a comment in a list into an item."""
    return is_encrypted(value) and value.endswith(",type:comment]")


def leaves(value: Any, path: KeyPath = ()) -> Iterator[tuple[KeyPath, Any]]:
    """All values but comments, in the order of the file."""
    if isinstance(value, dict):
        for key, child in value.items():
            yield from leaves(child, (*path, key))
    elif isinstance(value, list | tuple):
        for child in value:
            yield from leaves(child, path)
    elif not is_comment(value):
        yield path, value


def read(text: str, name: str) -> list[SopsFile]:
    """Parses a text that SOPS has encrypted.

    Empty if SOPS has not encrypted the text. YAML files that were joined count as several. Raises InvalidArgument."""
    if MARK not in text:
        return []
    try:
        if re.search(f"^{METADATA}_mac=", text, re.MULTILINE):
            return [_dotenv(text, name)]
        if re.search(rf"^\[{METADATA}\]$", text, re.MULTILINE):
            raise InvalidArgument(
                f"{name} was encrypted as INI; encrypt it with `--input-type binary --output-type binary`"
            )
        if not re.search(rf'^{METADATA}:|"{METADATA}"\s*:', text, re.MULTILINE):
            return []
        if text.lstrip().startswith("{"):
            document = json.loads(text)
            is_binary = document.keys() == {"data", METADATA} and not name.endswith(".json")
            return _files([document], name, "binary" if is_binary else "json")
        nodes = yaml.compose_all(text, Loader=getattr(yaml, "CBaseLoader", yaml.BaseLoader))
        return _files([_of_yaml(node, set()) for node in nodes], name, "yaml")
    except ValueError, LookupError, TypeError, AttributeError, RecursionError, yaml.YAMLError:
        raise InvalidArgument(
            f"{name} looks like a file of SOPS, but is damaged; restore it, or encrypt it again"
        ) from None


def only_recipients(text: str, name: str) -> SopsFile:
    """Says for whom a file was encrypted, even if `read` cannot read it."""
    found = _RECIPIENT.findall(text.replace("\\n", "\n")) if MARK in text else []
    keys, recipients = [key for key, _ in found if key], [recipient for _, recipient in found if recipient]
    return SopsFile(name, "binary", (), dict(zip(recipients, keys, strict=False)), "", "", mac_only_encrypted=False)


def _files(documents: Sequence[Any], name: str, format_: Any) -> list[SopsFile]:
    by_mac: dict[str, list[dict[str, Any]]] = {}
    for document in documents:
        if isinstance(document, dict) and METADATA in document:
            by_mac.setdefault(document[METADATA]["mac"], []).append(document)
    found = []
    for mac, group in by_mac.items():
        metadata = [document.pop(METADATA) for document in group][0]  # noqa: RUF015 – each document has a copy
        recipients = {str(each["recipient"]): str(each["enc"]) for each in metadata.get("age") or ()}
        is_partial = metadata.get("mac_only_encrypted") is True
        found.append(SopsFile(name, format_, group, recipients, str(mac), _modified(metadata), is_partial))
    return found


def _modified(metadata: dict[str, Any]) -> str:
    """The time of the last change, as SOPS wrote it. Programs that rewrite YAML spell a time in other ways."""
    return datetime.fromisoformat(metadata["lastmodified"]).isoformat().replace("+00:00", "Z")


def _dotenv(text: str, name: str) -> SopsFile:
    lines = (line.partition("=") for line in text.split("\n") if line.strip() and not line.startswith("#"))
    pairs = [(key, value.replace("\\n", "\n")) for key, _, value in lines]
    metadata = {key.removeprefix(f"{METADATA}_"): value for key, value in pairs if key.startswith(f"{METADATA}_")}
    recipients = {
        value: metadata[key.removesuffix("recipient") + "enc"]
        for key, value in metadata.items()
        if re.fullmatch("age__list_[0-9]+__map_recipient", key)
    }
    variables = [{key: value} for key, value in pairs if not key.startswith(f"{METADATA}_")]
    is_partial = metadata.get("mac_only_encrypted") == "true"
    return SopsFile(name, "dotenv", variables, recipients, metadata["mac"], _modified(metadata), is_partial)


def _of_yaml(node: yaml.Node, seen: set[int]) -> Any:
    """Converts a YAML node into plain values.

    Keys stay text, and values get the types that SOPS gives them: `on` and `1:30` are text."""
    if id(node) in seen:
        raise ValueError("SOPS writes no aliases")
    seen.add(id(node))
    if isinstance(node, yaml.MappingNode):
        return {key.value: _of_yaml(value, seen) for key, value in node.value}
    if isinstance(node, yaml.SequenceNode):
        return [_of_yaml(item, seen) for item in node.value]
    text = node.value
    if getattr(node, "style", None):
        return text
    if re.fullmatch("0|-?[1-9][0-9]*", text):
        return int(text)
    if _FLOAT.fullmatch(text) or text == "-0":
        return float(text)
    return Time(text) if _TIME.fullmatch(text) else _WORDS.get(text.lower(), text)


class _Dumper(yaml.SafeDumper):
    """Writes YAML, and also quotes the texts that only other parsers take for numbers or booleans, such as `1e3` and `y`."""

    def represent_mapping(self, tag: str, mapping: Any, flow_style: bool | None = None) -> yaml.MappingNode:
        node = super().represent_mapping(tag, mapping, flow_style)
        for key, _ in node.value:
            if key.value == "<<":
                key.tag = "tag:yaml.org,2002:merge"
        return node


def _yaml_float(dumper: _Dumper, number: float) -> yaml.ScalarNode:
    """Represents a float as Go writes it: 1, 0.5, 1e+06."""
    exact = Decimal(repr(number)).normalize()
    if not exact.is_finite():
        return dumper.represent_float(number)
    exponent = exact.adjusted()
    text = f"{exact:f}" if -4 <= exponent < 6 else f"{exact.scaleb(-exponent):f}e{exponent:+03}"
    return dumper.represent_scalar(f"tag:yaml.org,2002:{'int' if text.lstrip('-').isdigit() else 'float'}", text)


def _json_number(text: str) -> int | float:
    """Parses a number of JSON. SOPS stores all numbers of JSON as floats, and Go writes the whole ones without a fraction."""
    number = float(text)
    return int(Decimal(text)) if number.is_integer() and abs(number) < 1e21 else number


_Dumper.add_implicit_resolver("tag:yaml.org,2002:float", re.compile(r"([-+]?[.0-9][-+.\w]*|[yYnN])$"), None)
_Dumper.add_representer(float, _yaml_float)
_Dumper.add_representer(Time, lambda dumper, time: dumper.represent_scalar("tag:yaml.org,2002:timestamp", str(time)))


def as_bytes(text: str) -> bytes:
    """Encodes a text, and restores the bytes that were not UTF-8, which decrypted values may have."""
    return text.encode(errors="surrogateescape")


def dotenv_value(value: Any) -> str:
    """A value as it stood in the `.env` file before that was encrypted."""
    return str(value).replace("\n", "\\n")


def written(file: SopsFile, documents: Sequence[Any]) -> bytes:
    """The content of a file with these decrypted documents. It has no comments, unless it was encrypted as binary."""
    if file.format == "binary":
        return as_bytes(str(documents[0]["data"]))
    if file.format == "dotenv":
        return as_bytes("".join(f"{path[0]}={dotenv_value(value)}\n" for path, value in leaves(documents)))
    if file.format == "json":
        document = json.loads(json.dumps(documents[0]), parse_float=_json_number)
        return as_bytes(json.dumps(document, indent="\t", ensure_ascii=False) + "\n")
    return yaml.dump_all(documents, Dumper=_Dumper, sort_keys=False, width=1 << 30).encode()
