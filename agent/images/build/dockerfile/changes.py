"""`commit --change` and `import --change`: instructions that change an image's configuration and none of its files."""

from collections.abc import Mapping, Sequence
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import located
from swarm.builds.dockerfile.limits import Budget
from swarm.builds.dockerfile.parsing import read_instructions
from swarm.builds.dockerfile.reading import DockerfileReader, decode

from agent.images.build.dockerfile.settings import SETTINGS
from agent.images.build.dockerfile.state import State
from agent.images.build.graph import Scratch

_ALLOWED = sorted(SETTINGS.keys() - {"MAINTAINER", "SHELL"})  # as in Docker
_FILE = "--change"


def apply_changes(config: Mapping[str, Any], changes: Sequence[str]) -> dict[str, Any]:
    """The `config` object of an image after the changes. Raises InvalidArgument."""
    reader = DockerfileReader(decode("\n".join(changes).encode(errors="surrogatepass"), _FILE), _FILE)
    state = State(Scratch(), "", dict(config), reader.escape, Budget())
    for instruction in read_instructions(reader):
        with located(instruction.location):
            if instruction.name not in _ALLOWED:
                raise InvalidArgument(
                    f"{instruction.name} is not a valid change command; there are {', '.join(_ALLOWED)}"
                )
            SETTINGS[instruction.name](state, instruction)
    return state.config
