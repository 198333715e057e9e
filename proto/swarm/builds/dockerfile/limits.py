"""Limits that bound the time and memory for one Dockerfile. `swarm.builds.limits` has its size."""

from swarm.basics.errors import InvalidArgument

MAX_LINE_BYTES = 65_535  # as in Docker
MAX_INSTRUCTIONS = 5_000  # in the file, and again among the ONBUILD triggers of a build
MAX_STEPS = 1_000  # RUN, COPY, ADD and WORKDIR of the needed stages
MAX_SOURCES = 1_000  # of one COPY or ADD, and mounts of one RUN
MAX_NESTING = 32  # of ${A:-${B:-…}}
MAX_PATTERN_LENGTH = 256  # in ${A#PATTERN} and the like
MAX_EXPANDED_LENGTH = 1 << 20  # characters of one value or here-document
MAX_PLAN_LENGTH = 32 << 20  # characters that all instructions produce together

_ITEM_COST = 32  # many short strings cost more than their characters


class Budget:
    """Counts the text that planning produces. Variables can double it with each line, and each RUN repeats the environment."""

    def __init__(self) -> None:
        self._left = MAX_PLAN_LENGTH

    def spend(self, characters: int, items: int = 1) -> None:
        self._left -= characters + items * _ITEM_COST
        if self._left < 0:
            raise InvalidArgument(
                f"the instructions expand to more than the limit of {MAX_PLAN_LENGTH >> 20} MiB; "
                "use fewer or shorter variables, labels and ports"
            )
