"""The error of a template, and the limits of its work."""

import math
from dataclasses import dataclass

from swarm.basics.errors import InvalidArgument

MAX_DEPTH = 40  # of blocks and parentheses, so that Python's stack is enough
MAX_SHOWN = 80  # characters of an action in an error


class TemplateError(InvalidArgument):
    """An action of a template cannot be parsed or evaluated. `problem` shows no value, because that may be a secret."""

    def __init__(self, template: str, start: int, end: int, problem: str, *, depends_on_values: bool = False) -> None:
        self.action = template[start:end][:MAX_SHOWN]
        self.line = template.count("\n", 0, start) + 1
        self.problem, self.depends_on_values = problem, depends_on_values
        super().__init__(f"{self.action!r}: {problem}")


@dataclass
class Budget:
    """Bounds the time and the memory of the templates that share it. It counts work, so each host gets the same result."""

    steps: float = math.inf  # words that are parsed or evaluated, and rounds of loops
    characters: float = math.inf  # that functions read or return, and that the templates print

    def spend(self, steps: int = 1, characters: int = 0) -> None:
        """Counts steps and characters. Raises ValueError if the budget is used up."""
        self.steps -= steps
        self.characters -= characters
        if self.steps < 0:
            raise ValueError("the template takes too many steps; shorten its loops")
        if self.characters < 0:
            raise ValueError("the template makes too much text; make it print less")
