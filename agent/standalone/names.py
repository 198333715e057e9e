"""Checks and generates the names of standalone containers. Pure."""

import random
import re
from collections.abc import Container, Mapping

from swarm.basics.errors import AlreadyExists, InvalidArgument

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")
_ADJECTIVES = (
    "amber azure bold brave bright calm clever crisp eager early fair fast fine fresh gentle glad golden "
    "grand green happy honest keen kind light lively lucky merry mild neat noble open patient plain proud "
    "quick quiet ready rich sharp silent silver simple smart smooth solid steady strong sunny swift tidy "
    "vivid warm wise young"
)
_ANIMALS = (
    "badger bear beaver bee bison buffalo camel cat cheetah crane deer dolphin dove duck eagle falcon "
    "ferret finch fox frog gecko goose hare hawk hedgehog heron horse ibex jay koala lark lemur lion lynx "
    "marten mole moose newt orca otter owl panda pelican penguin puffin rabbit raven robin salmon seal "
    "sparrow squid stork swan tiger toad trout turtle walrus whale wolf wombat wren zebra"
)


def check_name(name: str) -> None:
    """Raises InvalidArgument unless Docker allows this name for a container."""
    if len(name) == 1:
        raise InvalidArgument(f"Invalid container name ({name}), it needs at least two characters")
    if not _NAME.fullmatch(name):
        raise InvalidArgument(f"Invalid container name ({name[:80]}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed")


def new_name(rng: random.Random, taken: Container[str]) -> str:
    while True:
        name = f"{rng.choice(_ADJECTIVES.split())}_{rng.choice(_ANIMALS.split())}"
        if name in taken:
            name += str(rng.randrange(1_000_000))
        if name not in taken:
            return name


def check_free(name: str, taken: Mapping[str, str]) -> None:
    """Raises AlreadyExists with Docker's message if the name is taken. `taken` has the ids by name."""
    if name in taken:
        raise AlreadyExists(
            f'Conflict. The container name "/{name}" is already in use by container "{taken[name]}". You have to remove '
            "(or rename) that container to be able to reuse that name."
        )
