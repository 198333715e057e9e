"""The Compose document that the translation writes.

Its values are plain, or come from `Field.put`. Plain values that are None, False or empty are left out.
"""

import base64
import hashlib
import re
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import MAX_NAME

from orchestrator.stacks.compose.installed import Installed
from orchestrator.stacks.compose.interpolation import MAX_VALUES
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.nodes import MAX_NODES, Node

type Keys = dict[str, Any]  # of a Compose file
_DIGEST = 6  # characters that keep a changed name unique


class Document:
    def __init__(self, stack: str, installed: Installed) -> None:
        self.stack, self.installed = stack, installed
        self._sections: dict[str, dict[str, Node]] = {"services": {}, "volumes": {}, "secrets": {}, "configs": {}}
        self._values = self._characters = 0

    def key(self, name: str, *, dots: bool = False) -> str:
        """The name itself, if STACK_NAME is valid. Otherwise a similar one that ends with a digest."""
        room = MAX_NAME - len(self.stack) - 1
        valid = re.sub(r"[^A-Za-z0-9_.-]" if dots else r"[^A-Za-z0-9_-]", "-", name).strip("_.-")
        if valid == name and len(name) <= room:
            return name
        return f"{valid[: max(1, room - _DIGEST - 1)]}-{hashlib.sha256(name.encode()).hexdigest()[:_DIGEST]}"

    def has_service(self, key: str) -> bool:
        return key in self._sections["services"]

    def add(self, section: str, key: str, at: Field, keys: Keys) -> str:
        """Adds an entry to a section of the document, and returns its key. The caller may still change `keys`."""
        known = self._sections[section].setdefault(key, at.put(keys))
        if known.value != keys:
            at.refuse(f"this and {known.file}:{known.line} would both become {self.stack}_{key}; rename one")
        return key

    def add_file(self, section: str, name: str, at: Field, data: bytes | None, *, is_template: bool = False) -> str:
        """Adds a secret or config, and returns its key. Without `data`, it is external."""
        key = self.key(name, dots=True)
        if data is None:
            return self.add(section, key, at, {"name": f"{self.stack}_{key}", "external": True})
        keys: Keys = {"template_driver": is_template and "golang"}
        try:
            keys["content"] = Node(data.decode())
        except UnicodeDecodeError:
            keys |= {"content": base64.b64encode(data).decode(), "x-encoding": "base64"}
        return self.add(section, key, at, keys)

    def count(self, at: Field, characters: int) -> None:
        """Counts a value that a reference repeats. Raises InvalidArgument above the limits of Compose files."""
        self._values += 1
        self._characters += characters
        if self._values > MAX_NODES or self._characters > MAX_VALUES:
            place = at.put(None)
            raise InvalidArgument(
                f"{place.file}:{place.line}: with what their references repeat, the manifests have more than "
                f"{MAX_NODES:,} values or {MAX_VALUES >> 20} MiB; split them into several stacks"
            )

    def as_node(self) -> Node:
        return _as_node(self._sections, Node(None))


def literal(text: str) -> str:
    """Escapes the text for a setting in which the swarm fills in placeholders."""
    return text.replace("{{", '{{"{{"}}')


def _as_node(value: Any, place: Node) -> Node:
    """Turns a value into the nodes that the YAML parser would return: all scalars are text."""
    if isinstance(value, Node):
        return _as_node(value.value, value if value.file else place)
    if isinstance(value, dict):
        nodes = {key: _as_node(part, place) for key, part in value.items() if part is not None and part is not False}
        return place.with_value(
            {key: node for key, node in nodes.items() if node.value or isinstance(value[key], Node)}
        )
    if isinstance(value, list):
        return place.with_value([_as_node(part, place) for part in value])
    return place.with_value("true" if value is True else str(value))
