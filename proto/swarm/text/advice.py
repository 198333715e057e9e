"""Builds the commands in advice. Users paste them into a shell, often as root, and other users or hosts chose the names.

Advice is a sentence with commands, and `swarmctl` makes each of them. Its template is a literal, so that a test can parse
all templates with the real command line. Capitals in a template, such as NODE, are for the reader to fill in.
No full stop touches a command, because users would paste it too.

Nodes write no commands of ours. Advice names a node with `node_word`, and has a node's own sentences only as a `quotation`.

The next deployment of a stack undoes a manual change. So advice that changes a setting goes through the object's `Origin`.
"""

import re
import shlex
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, LiteralString, NamedTuple

from swarm.basics.ids import SHORT_ID_LENGTH
from swarm.text.escaping import visible

if TYPE_CHECKING:
    from swarm.v1.types_pb2 import Node

Value = str | int | Sequence[str] | None
_PLAIN_NAME = re.compile(rf"(?!self$|[a-z\d]{{{SHORT_ID_LENGTH},}}$)\w[\w.-]*", re.ASCII)


def swarmctl(template: LiteralString, *values: Value) -> str:
    """A command line. Each `{}` takes the next value, quoted so that it stays one word.

    A list repeats its word, and the flag before it: `--env {}` becomes `--env A --env B`. None leaves both out.
    A switch such as `--own?` takes the next value too, and appears if that is true."""
    if template.count("{}") + template.count("?") != len(values):
        raise ValueError(f"{template!r} does not take {len(values)} values")
    words, left = ["swarmctl"], iter(values)
    for word in template.split():
        if word.endswith("?"):
            words += [word.removesuffix("?")] if next(left) else []
        elif "{}" not in word:
            words.append(word)
        elif isinstance(value := next(left), str | int):
            words.append(word.format(shlex.quote(str(value))))
        else:
            flag = [words.pop()] if words[-1].startswith("--") else []
            words += [part for each in value or () for part in (*flag, word.format(shlex.quote(each)))]
    return " ".join(words)


def is_plain_name(name: str) -> bool:
    """Whether a node's name can stand in advice. A host may call itself `a; b`, `--force`, `self`, or like a node's id."""
    return _PLAIN_NAME.fullmatch(name) is not None


def node_word(node: Node, nodes: Iterable[Node]) -> str:
    """How advice names the node: by its id if the name is unusual, or if it could mean another one of `nodes`."""
    name = node.spec.name or node.description.hostname
    others = ((each.id, each.spec.name or each.description.hostname) for each in nodes if each.id != node.id)
    return name if is_plain_name(name) and not any(name in each for each in others) else node.id


def quotation(text: str) -> str:
    """A node's text as one line in quotation marks, which it cannot close."""
    return "“{}”".format(" ".join(re.sub("[“”]", '"', without_arrow(visible(text))).split()))


def without_arrow(text: str) -> str:
    """Replaces the arrow that begins advice wherever findings are shown, so that the text cannot imitate advice."""
    return text.replace("→", "->")


class Origin(NamedTuple):
    """Where the settings of a service, volume or secret come from. Without a stack, they come from commands."""

    stack: str = ""
    is_followed: bool = False  # the stack follows a Git repository
    is_paused: bool = False  # and deploys no push for now

    def correct(self, what: str, command: str) -> str:
        """The advice for a wrong setting. `command` corrects it outside of stacks."""
        if not self.stack:
            return f"correct {what}: {command}"
        return f"correct {what} in the stack's files, and {self.deploy()}"

    def deploy(self) -> str:
        """How changed files of the stack go out. It continues a sentence."""
        if not self.is_followed:
            return f"run `{swarmctl('stack deploy {}', self.stack)}`"
        return f"push after `{swarmctl('source resume {}', self.stack)}`" if self.is_paused else "push"

    def redeploy(self) -> str:
        """The command that deploys unchanged files again. A push would deploy nothing."""
        if not self.is_followed:
            return swarmctl("stack deploy {}", self.stack)
        sync = swarmctl("source sync {}", self.stack)
        return f"{swarmctl('source resume {}', self.stack)} && {sync}" if self.is_paused else sync

    def lasting(self, command: str) -> str:
        """Adds to a command that changes a setting of a stack how to keep that change."""
        if not self.stack or not command:
            return command
        how = "push the same change" if self.is_followed else "make the same change in the stack's files"
        return f"{command} ({how}, or the next deployment undoes it)"
