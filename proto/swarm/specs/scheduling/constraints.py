"""Placement constraints and preferences: parsing them and matching them with nodes.

A constraint is `KEY == VALUE` or `KEY != VALUE`. KEY is node.id, node.hostname, node.role, node.platform.os,
node.platform.arch, node.labels.NAME or engine.labels.NAME. Comparisons ignore case. A label that a node does not have
counts as empty.
"""

import re
from dataclasses import dataclass
from functools import lru_cache

from swarm.basics.errors import InvalidArgument
from swarm.specs.images.platforms import architecture_of
from swarm.specs.syntax.checks import check_line, in_field, refuse
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, Node

MAX_CONSTRAINTS = 256
HOST_NAME = "node.hostname"
_EXPRESSION = re.compile(r"([A-Za-z][\w.\-/]*)\s*(==|!=)(.*)")
_PLAIN_KEYS = ("node.id", "node.hostname", "node.role", "node.platform.os", "node.platform.arch")
_LABEL_PREFIXES = ("node.labels.", "engine.labels.")


@dataclass(frozen=True)
class Constraint:
    """A placement constraint: `key==value`, or `key!=value`."""

    key: str
    equal: bool
    value: str

    def allows(self, node: Node) -> bool:
        return self.has_value(node) == self.equal

    def has_value(self, node: Node) -> bool:
        """Whether the node's attribute is the value, whatever the operator."""
        return attribute(node, self.key).casefold() == self.value.casefold()

    @property
    def normalized(self) -> str:
        """The same text for all spellings of the constraint."""
        return f"{self.key}{'==' if self.equal else '!='}{self.value.casefold()}"

    @property
    def is_self_reported(self) -> bool:
        """Whether a node chooses the attribute itself. Otherwise the managers or an administrator do."""
        return self.key not in ("node.id", "node.role") and not self.key.startswith("node.labels.")


@lru_cache(maxsize=4096)
def parse_constraint(text: str) -> Constraint:
    """Parses a placement constraint. Raises InvalidArgument."""
    match = _EXPRESSION.fullmatch(text.strip())
    if match is None:
        raise InvalidArgument(f'constraint "{text}" is not of the form KEY==VALUE or KEY!=VALUE')
    key, operator, value = match.groups()
    check_key(key)
    if not value.strip():
        raise InvalidArgument(f'constraint "{text}" names no value')
    value = value.strip()
    if key == "node.platform.arch":
        value = architecture_of(value)
    return Constraint(key, operator == "==", value)


def check_key(key: str) -> None:
    """Raises InvalidArgument if `key` is not an attribute of a node."""
    if key in _PLAIN_KEYS or any(key.startswith(prefix) and key != prefix for prefix in _LABEL_PREFIXES):
        return
    raise InvalidArgument(
        f'"{key}" is not an attribute of a node; use {", ".join(_PLAIN_KEYS)}, node.labels.NAME or engine.labels.NAME'
    )


def attribute(node: Node, key: str) -> str:
    """The value of a node's attribute; empty if the node has none."""
    if key.startswith("node.labels."):
        return node.spec.labels.get(key.removeprefix("node.labels."), "")
    if key.startswith("engine.labels."):
        return node.description.engine_labels.get(key.removeprefix("engine.labels."), "")
    plain = {
        "node.id": node.id,
        "node.hostname": node.description.hostname or node.spec.name,
        "node.role": "manager" if node.role == NODE_ROLE_MANAGER else "worker",
        "node.platform.os": node.description.os,
        "node.platform.arch": node.description.architecture,
    }
    return plain.get(key, "")


def check_constraint(field: str, text: str) -> None:
    check_line(field, text)
    with in_field(field):
        constraint = parse_constraint(text)
    if constraint.key == "node.role" and constraint.value.casefold() not in ("manager", "worker"):
        raise refuse(field, f"{text!r}: a role is manager or worker")
