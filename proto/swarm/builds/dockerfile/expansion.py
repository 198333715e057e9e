"""Expands variables and removes quotes, as a Dockerfile does for the arguments of most instructions."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.limits import MAX_EXPANDED_LENGTH, MAX_NESTING, MAX_PATTERN_LENGTH, Budget
from swarm.text.escaping import quoted

_NAME = re.compile(r"\d+|[@*#?$!-]|\w*")
_OPERATOR = re.compile(r"\}|:?[-+?]|##?|%%?|//?")
_PLAIN = re.compile(r"""[^$'"\\`}/]+|.""", re.DOTALL)


@dataclass(frozen=True)
class Expander:
    """Expands the variables in the text of a Dockerfile.

    Its methods raise InvalidArgument. It sees later changes of `variables`."""

    variables: Mapping[str, str]
    escape: str
    budget: Budget
    undefined: set[str] = field(default_factory=set)  # names that were used without a default

    def word(self, text: str) -> str:
        return _Scanner(self, text, self.escape, quotes=True).until("")

    def document(self, text: str) -> str:
        """Expands the variables in a here-document, in which quotes are ordinary characters."""
        return _Scanner(self, text, "\\", quotes=False).until("")


class _Scanner:
    def __init__(self, expander: Expander, text: str, escape: str, *, quotes: bool) -> None:
        self._expander = expander
        self._text = text
        self._escape = escape
        self._quotes = quotes
        self._position = 0
        self._depth = 0

    def until(self, end: str, *, keeps_escapes: bool = False) -> str:
        """Expands the text up to the character `end`, which it skips. "" is the end of the text."""
        return _joined(self._pieces(end, keeps_escapes), self._expander.budget)

    def _pieces(self, end: str, keeps_escapes: bool) -> Iterator[str]:
        in_quotes = end == '"'
        while (piece := self._take(_PLAIN)) != end:
            if not piece:
                raise self._unclosed(end)
            if piece == "$":
                yield self._variable()
            elif piece == self._escape:
                following = self._text[self._position : self._position + 1]
                if in_quotes and following not in ('"', "$", self._escape):
                    yield piece
                else:
                    self._position += len(following)
                    yield piece + following if keeps_escapes else following
            elif piece == '"' and self._quotes:
                yield self.until('"', keeps_escapes=keeps_escapes)
            elif piece == "'" and self._quotes and not in_quotes:
                start, self._position = self._position, self._text.find("'", self._position) + 1
                if not self._position:
                    raise self._unclosed("'")
                yield self._text[start : self._position - 1]
            else:
                yield piece

    def _take(self, pattern: re.Pattern[str]) -> str:
        found = pattern.match(self._text, self._position)
        self._position = found.end() if found else self._position
        return found[0] if found else ""

    def _unclosed(self, end: str) -> InvalidArgument:
        return InvalidArgument(f"a closing {end} is missing in {quoted(self._text)}")

    def _variable(self) -> str:
        """Expands what follows a dollar sign."""
        if not self._text.startswith("{", self._position):
            name = self._take(_NAME)
            return self._value(name) if name else "$"
        self._position += 1
        name, operator = self._take(_NAME), self._take(_OPERATOR)
        if not operator and self._position == len(self._text):
            raise self._unclosed("}")
        if not name or not operator:
            raise InvalidArgument(
                f"{quoted(self._text[self._text.rfind('${', 0, self._position) :])} is not a valid substitution; "
                f"after the name comes }} or one of :- - :+ + :? ? # ## % %% / //. Write {self._escape}$ for a dollar sign"
            )
        if operator == "}":
            return self._value(name)
        self._depth += 1
        if self._depth > MAX_NESTING:
            raise InvalidArgument(f"variables are nested deeper than the limit of {MAX_NESTING} levels")
        value = self._edited(name, operator) if operator[0] in "#%/" else self._chosen(name, operator)
        self._depth -= 1
        return value

    def _value(self, name: str) -> str:
        if name not in self._expander.variables:
            self._expander.undefined.add(name)
        return self._expander.variables.get(name, "")

    def _chosen(self, name: str, operator: str) -> str:
        word, value = self.until("}"), self._expander.variables.get(name)
        if value is not None and (value or not operator.startswith(":")):
            return word if operator.endswith("+") else value
        if operator.endswith("?"):
            reason = quoted(word) if word else f"set it, for example with ARG {name} and --build-arg {name}=VALUE"
            raise InvalidArgument(f"the variable {name} is {'not set' if value is None else 'empty'}: {reason}")
        return word if operator.endswith("-") else ""

    def _edited(self, name: str, operator: str) -> str:
        value, budget = self._value(name), self._expander.budget
        pattern = self.until("/" if operator[0] == "/" else "}", keeps_escapes=True)
        if len(pattern) > MAX_PATTERN_LENGTH:
            raise InvalidArgument(f"a pattern is longer than the limit of {MAX_PATTERN_LENGTH} characters")
        budget.spend(len(value) * (1 + len(pattern) // 8), items=32)  # for compiling and matching
        parts = re.findall(r"\\.|.", pattern, re.DOTALL)
        if operator[0] == "/":
            replacement = self.until("}")
            budget.spend(0, items=4 * len(value) if operator == "//" else 0)  # each character may match
            return _joined(_replaced(value, _compiled(parts, greedy=True), replacement, operator == "//"), budget)
        direction = 1 if operator[0] == "#" else -1  # a suffix is a prefix of the reversed text
        found = _compiled(parts[::direction], greedy=len(operator) == 2).match(value[::direction])
        return value[::direction][found.end() :][::direction] if found else value


def _joined(pieces: Iterator[str], budget: Budget) -> str:
    kept, length = [], 0
    for piece in pieces:
        kept.append(piece)
        length += len(piece)
        budget.spend(len(piece))
        if length > MAX_EXPANDED_LENGTH:
            raise InvalidArgument(f"a value expands to more than the limit of {MAX_EXPANDED_LENGTH:,} characters")
    return "".join(kept)


def _compiled(parts: list[str], *, greedy: bool) -> Any:
    """A pattern with `*` and `?`. RE2 matches in linear time, however many stars there are."""
    import re2

    wildcards = {"*": ".*" if greedy else ".*?", "?": "."}
    return re2.compile("(?s)" + "".join(wildcards.get(part) or re2.escape(part[-1]) for part in parts))


def _replaced(value: str, pattern: Any, replacement: str, everywhere: bool) -> Iterator[str]:
    position = 0
    for found in pattern.finditer(value):
        if position and found.end() == position:
            continue  # an empty match right after another one
        yield value[position : found.start()] + replacement
        position = found.end()
        if not everywhere:
            break
    yield value[position:]
