"""Parses a Go template into a tree. The time is linear in the template's length."""

import codecs
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.text.go_templates.limits import MAX_DEPTH, Budget, TemplateError

STRING = r'"(?:[^"\\]|\\.)*"|`[^`]*+`'
_TRIMMED = " \t\r\n"
_OPENING = re.compile(r"\{\{(-(?!\d))?")
_TOKEN = re.compile(
    rf"""\s*+(?:(?P<closing>-?\}}\}})|(?P<comment>/\*.*?\*/)|(?P<string>{STRING})|(?P<character>'(?:[^'\\]|\\.)+')
    |(?P<number>[-+]?\d(?:[eE][-+]\d|[\w.])*)|(?P<path>\$\w*+(?:\.\w+)*|(?:\.\w+)+|\.)|(?P<word>\w+)|(?P<sign>:=|[()|,=]))""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(r"""\\(?:([abfnrtv\\"']|x[0-9a-fA-F]{2}|[0-3][0-7]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|)""")
_CONSTANTS = {"true": True, "false": False, "nil": None}


class Token(NamedTuple):
    kind: str  # a group of `_TOKEN`
    text: str
    start: int


class Action(NamedTuple):
    """What stands between `{{` and `}}`. `start` and `end` include the braces."""

    tokens: list[Token]
    start: int
    end: int


class Constant(NamedTuple):
    value: object


class Function(NamedTuple):
    name: str


class Path(NamedTuple):
    """A chain of fields: `.A.B`, `$x.A` or `(PIPELINE).A`. `origin` is `.`, a variable or the pipeline."""

    origin: str | Pipeline
    fields: list[str]


Operand = Constant | Function | Path


@dataclass
class Pipeline:
    """`$a, $b := f 1 | g 2`: the result of each command is the last argument of the next one."""

    action: Action
    commands: list[list[Operand]] = field(default_factory=list)
    variables: list[str] = field(default_factory=list)
    declares: bool = True  # `:=`, not `=`


class Branch(NamedTuple):
    kind: str  # if, with or range
    pipeline: Pipeline
    body: list[Node]


class Block(NamedTuple):
    """A first branch, those of `else if` and `else with`, and the part after `else`."""

    branches: list[Branch]
    otherwise: list[Node]


class Jump(NamedTuple):
    kind: str  # break or continue


Node = str | Pipeline | Block | Jump


def parse(template: str, functions: Collection[str], budget: Budget) -> list[Node]:
    """Parses a template. Raises TemplateError."""
    return _Parser(template, functions, budget).whole()


def parts_of(template: str, budget: Budget) -> Iterator[str | Action]:
    """The texts, already trimmed, and the actions. A `{{` with no `}}` anywhere after it is text. Raises TemplateError."""
    position, trims, last = 0, False, template.rfind("}}")
    while True:
        opening = _OPENING.search(template, position, max(last, 0))
        text = template[position : opening.start() if opening else None]
        text = text.lstrip(_TRIMMED) if trims else text
        if text := text.rstrip(_TRIMMED) if opening and opening[1] else text:
            yield text
        if opening is None:
            return
        try:
            *tokens, closing = _tokens(template, opening.end(), budget)
        except ValueError as error:
            raise TemplateError(template, opening.start(), template.find("}}", opening.end()) + 2, str(error)) from None
        position, trims = closing.start + len(closing.text), closing.text[0] == "-"
        if [token.kind for token in tokens] != ["comment"]:
            yield Action(tokens, opening.start(), position)


def _tokens(template: str, position: int, budget: Budget) -> Iterator[Token]:
    while found := _TOKEN.match(template, position):
        budget.spend()
        kind, position = str(found.lastgroup), found.end()
        yield Token(kind, found[kind], found.start(kind))
        if kind == "closing":
            return
    raise ValueError("it has an unknown sign, or a quote that is not closed")


def unquoted(word: str) -> str:
    """The text of a quoted word. Raises ValueError for an unknown escape."""

    def meant(found: re.Match[str]) -> str:
        if found[1]:
            return codecs.decode(found[0], "unicode_escape").encode("latin-1").decode(errors="surrogateescape")
        code = int(found[2] or found[3] or "-1", 16)
        if not 0 <= code <= 0x10FFFF or 0xD800 <= code <= 0xDFFF:
            raise ValueError("a text has an unknown escape; write \\\\ for a backslash")
        return chr(code)

    if word[0] == "`":
        return word[1:-1].replace("\r", "")
    return _ESCAPE.sub(meant, word[1:-1]).encode(errors="surrogateescape").decode(errors="surrogateescape")


def _number(word: str) -> float:
    try:
        if re.fullmatch(r"[-+]?[\d_]+(?=[.eE])[-+.\deE]+", word):
            return float(word)
        number = int(word, 8 if re.fullmatch(r"[-+]?0\d+", word) else 0)
    except ValueError:
        raise ValueError("a number is not valid") from None
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError("a number is too large")
    return number


class _Parser:
    """Parses a template into nodes. Its methods raise ValueError, and `whole` adds the current action."""

    def __init__(self, template: str, functions: Collection[str], budget: Budget) -> None:
        self._template, self._functions, self._budget = template, functions, budget
        self._parts = parts_of(template, budget)
        self._action = Action([], 0, 0)
        self._tokens: list[Token] = []  # the rest of the current action, reversed
        self._scopes = [{"$"}]  # the variables of each open block and parenthesis
        self._loops = 0

    def whole(self) -> list[Node]:
        try:
            nodes, ended_by = self._nodes()
            if ended_by:
                raise ValueError("it closes nothing")
        except ValueError as error:
            raise TemplateError(self._template, self._action.start, self._action.end, str(error)) from None
        return nodes

    def _take(self, *words: str) -> str:
        """Removes and returns the next token if it is one of `words`."""
        return self._tokens.pop().text if self._tokens and self._tokens[-1].text in words else ""

    def _finish(self) -> None:
        if self._tokens:
            raise ValueError("it has too many words")

    def _enter(self) -> None:
        self._scopes.append(set())
        if len(self._scopes) > MAX_DEPTH:
            raise ValueError("blocks and parentheses are nested too deeply")

    def _nodes(self) -> tuple[list[Node], str]:
        """Parses up to `end` or `else`. Returns the nodes and that word, which is empty at the template's end."""
        nodes: list[Node] = []
        for part in self._parts:
            if isinstance(part, str):
                nodes.append(part)
                continue
            self._action, self._tokens = part, part.tokens[::-1]
            if word := self._take("end", "else"):
                return nodes, word
            if word := self._take("if", "with", "range"):
                nodes.append(self._block(word))
            elif word := self._take("break", "continue"):
                if not self._loops:
                    raise ValueError("it is outside a {{range}}")
                nodes.append(Jump(word))
            else:
                nodes.append(self._pipeline())
            self._finish()
        return nodes, ""

    def _block(self, kind: str) -> Block:
        opening, block, ended_by = self._action, Block([], []), ""
        self._enter()
        while kind:
            pipeline = self._pipeline(is_range=kind == "range")
            self._finish()
            self._loops += kind == "range"
            body, ended_by = self._nodes()
            self._loops -= kind == "range"
            block.branches.append(Branch(kind, pipeline, body))
            kind = self._take("if", "with") if ended_by == "else" else ""
        if ended_by == "else":
            self._finish()
            otherwise, ended_by = self._nodes()
            block.otherwise.extend(otherwise)
        if ended_by != "end":
            self._action = opening
            raise ValueError("it has no {{end}}")
        self._scopes.pop()
        return block

    def _pipeline(self, *, is_range: bool = False) -> Pipeline:
        pipeline = Pipeline(self._action)
        head = [token.text for token in self._tokens[:-5:-1]]
        count = 2 if head[1:2] == [","] and is_range else 1
        if head[2 * count - 1 : 2 * count] in ([":="], ["="]):
            pipeline.variables, pipeline.declares = head[: 2 * count : 2], head[2 * count - 1] == ":="
            if not all(re.fullmatch(r"\$\w*", name) for name in pipeline.variables):
                raise ValueError("only a variable, such as $name, can get a value")
            del self._tokens[-2 * count :]
        while not pipeline.commands or self._take("|"):
            pipeline.commands.append(self._command(is_piped=bool(pipeline.commands)))
        for name in pipeline.variables:
            self._scopes[-1].add(name if pipeline.declares else self._known(name))
        return pipeline

    def _command(self, *, is_piped: bool) -> list[Operand]:
        operands = []
        while self._tokens and self._tokens[-1].text not in ("|", ")"):
            operands.append(self._operand())
        if not operands:
            raise ValueError("a value is missing")
        first = operands[0]
        may_be_called = isinstance(first, Function) or (isinstance(first, Path) and first.fields)
        if (is_piped or len(operands) > 1) and not may_be_called:
            raise ValueError("only a function takes arguments")
        return operands

    def _operand(self) -> Operand:
        kind, word, _ = self._tokens.pop()
        if word == "(":
            return self._parenthesis()
        if kind == "path":
            variable, *fields = word.rstrip(".").split(".")
            return Path(self._known(variable) if variable else ".", fields)
        if kind == "number":
            return Constant(_number(word))
        if kind in ("string", "character"):
            self._budget.spend(word.count("\\"))
            text = unquoted(word)
            if kind == "character" and len(text) != 1:
                raise ValueError("a text needs double quotes")
            return Constant(text if kind == "string" else ord(text))
        if word in _CONSTANTS:
            return Constant(_CONSTANTS[word])
        if kind != "word":
            raise ValueError("a sign or a comment stands where a value is expected")
        if word not in self._functions:
            raise ValueError(f"there is no function {word[:40]!r}")
        return Function(word)

    def _parenthesis(self) -> Path:
        self._enter()
        path = Path(self._pipeline(), [])
        self._scopes.pop()
        if not self._tokens:
            raise ValueError(") is missing")
        end = self._tokens.pop().start + 1
        if self._tokens and self._tokens[-1].start == end and self._tokens[-1].text.startswith("."):
            path.fields.extend(self._tokens.pop().text.split(".")[1:])
        return path

    def _known(self, variable: str) -> str:
        if not any(variable in scope for scope in self._scopes):
            raise ValueError(f"there is no variable {variable[:40]}")
        return variable
