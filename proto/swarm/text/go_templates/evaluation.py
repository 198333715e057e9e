"""Renders a Go template for a value."""

from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from types import GeneratorType
from typing import Any

from swarm.text.go_templates.functions import BUILT_IN, Functions
from swarm.text.go_templates.limits import Budget, TemplateError
from swarm.text.go_templates.printing import as_text, type_of
from swarm.text.go_templates.syntax import Block, Branch, Constant, Function, Jump, Node, Operand, Path, Pipeline, parse

_LOGIC = ("and", "or", "not")
Scope = ChainMap[str, Any]  # the variables; "." is the current value, and "$" the outermost


@dataclass(frozen=True)
class Dialect:
    """All that a template can reach besides the built-in functions."""

    field: Callable[[Any, str], Any]  # of a value, by name; raises ValueError. A result that is callable is a method
    functions: Functions
    is_true: Callable[[Any], bool] = bool


class Template:
    """A parsed template. Parsing and rendering spend the budget, and raise TemplateError."""

    def __init__(self, text: str, dialect: Dialect, budget: Budget | None = None) -> None:
        self._text, self._dialect, self._budget = text, dialect, budget or Budget()
        self._functions = {**BUILT_IN, **dialect.functions}
        self._nodes = parse(text, {*self._functions, *_LOGIC}, self._budget)

    def render(self, value: Any, shown: Callable[[str], str] = str, written: Callable[[str], str] = str) -> str:
        """The template's text for a value. `shown` changes the text of each value, and `written` the template's own text."""
        rendering = _Rendering(self._text, self._dialect, self._functions, self._budget, shown, written)
        rendering.run(self._nodes, ChainMap({".": value, "$": value}))
        return "".join(rendering.output)

    def check_fields(self, value: Any) -> None:
        """Looks up the fields that the template takes from `value`, also in branches that would not run."""
        for pipeline, origins in _pipelines(self._nodes, (".", "$")):
            for path in _paths(pipeline):
                found = value
                try:
                    for name in path.fields if path.origin in origins else ():
                        found = self._dialect.field(found, name)
                except ValueError as error:
                    raise TemplateError(self._text, pipeline.action.start, pipeline.action.end, str(error)) from None


def _pipelines(nodes: Iterable[Node], origins: Sequence[str]) -> Iterator[tuple[Pipeline, Sequence[str]]]:
    """Each pipeline, with the names that the outermost value has there."""
    for node in nodes:
        if isinstance(node, Pipeline):
            yield node, origins
        elif isinstance(node, Block):
            for branch in node.branches:
                yield branch.pipeline, origins
                yield from _pipelines(branch.body, origins if branch.kind == "if" else ("$",))
            yield from _pipelines(node.otherwise, origins)


def _paths(pipeline: Pipeline) -> Iterator[Path]:
    for operand in chain.from_iterable(pipeline.commands):
        if isinstance(operand, Path):
            yield from _paths(operand.origin) if isinstance(operand.origin, Pipeline) else (operand,)


@dataclass
class _Rendering:
    _text: str
    _dialect: Dialect
    _functions: Functions
    _budget: Budget
    _shown: Callable[[str], str]
    _written: Callable[[str], str]
    _place: tuple[int, int] = (0, 0)  # of the latest action, for errors
    output: list[str] = field(default_factory=list)

    def run(self, nodes: Iterable[Node], scope: Scope) -> None:
        try:
            self._nodes(nodes, scope)
        except ValueError as error:
            raise TemplateError(self._text, *self._place, str(error)) from None
        except IndexError:
            problem = "the value is too short for that position"
            raise TemplateError(self._text, *self._place, problem, depends_on_values=True) from None

    def _nodes(self, nodes: Iterable[Node], scope: Scope) -> Jump | None:
        """Returns the `break` or `continue` that stopped it."""
        for node in nodes:
            if isinstance(node, str):
                self.output.append(self._paid(self._written(node)))
            elif isinstance(node, Pipeline):
                value = self._pipeline(node, scope)
                if not node.variables:
                    self.output.append(self._paid(self._shown(as_text(self._paid(value)))))
            elif jump := self._block(node, scope.new_child()) if isinstance(node, Block) else node:
                return jump
        return None

    def _block(self, block: Block, scope: Scope) -> Jump | None:
        for branch in block.branches:
            value = self._pipeline(branch.pipeline, scope)
            if branch.kind == "range":
                if self._loop(branch, value, scope):
                    return None
            elif self._dialect.is_true(value):
                return self._nodes(branch.body, scope.new_child({".": value} if branch.kind == "with" else {}))
        return self._nodes(block.otherwise, scope)

    def _loop(self, loop: Branch, values: Any, scope: Scope) -> bool:
        """Renders the body of a loop for each value, and returns whether there was any."""
        has_run = False
        for key, value in _entries(self._paid(values)):
            has_run = True
            self._budget.spend()
            _assign(loop.pipeline, (key, value)[-len(loop.pipeline.variables) :], scope)
            if self._nodes(loop.body, scope.new_child({".": value})) == Jump("break"):
                break
        return has_run

    def _pipeline(self, pipeline: Pipeline, scope: Scope) -> Any:
        self._place = pipeline.action.start, pipeline.action.end
        piped: list[Any] = []
        for first, *operands in pipeline.commands:
            piped = [self._command(first, operands, piped, scope)]
        _assign(pipeline, piped * 2, scope)
        return piped[0]

    def _command(self, first: Operand, operands: Sequence[Operand], piped: Sequence[Any], scope: Scope) -> Any:
        self._budget.spend()
        if isinstance(first, Constant):
            return first.value
        arguments = chain((self._command(each, (), (), scope) for each in operands), piped)
        if isinstance(first, Function) and first.name in _LOGIC:
            return self._logic(first.name, arguments, len(operands) + len(piped))
        if isinstance(first, Function):
            return self._call(first.name, self._functions[first.name], arguments)
        value = (
            self._pipeline(first.origin, scope)
            if isinstance(first.origin, Pipeline)
            else _variable(first.origin, scope)
        )
        for name in first.fields:
            value = self._dialect.field(value() if callable(value) else value, name)
        if callable(value):
            return self._call(first.fields[-1], value, arguments)
        if operands or piped:
            raise ValueError("only a function takes arguments")
        return value

    def _logic(self, name: str, arguments: Iterator[Any], count: int) -> Any:
        """Evaluates `and`, `or` or `not`. It evaluates the arguments only until the result is known."""
        if not count or (name == "not" and count > 1):
            raise ValueError(f"{name} does not take {count} arguments")
        for value in arguments:
            if self._dialect.is_true(value) == (name == "or"):
                break
        return not self._dialect.is_true(value) if name == "not" else value

    def _call(self, name: str, function: Callable[..., Any], arguments: Iterable[Any]) -> Any:
        values = [self._paid(each) for each in arguments]
        try:
            result = function(*values)
            return "".join(map(self._paid, result)) if isinstance(result, GeneratorType) else self._paid(result)
        except TypeError, AttributeError:
            raise ValueError(f"{name} does not take the arguments ({', '.join(map(type_of, values[:9]))})") from None

    def _paid(self, value: Any) -> Any:
        """Spends what it costs to handle the value once."""
        if isinstance(value, str):
            self._budget.spend(1, len(value))
        elif isinstance(value, list):
            self._budget.spend(0, len(value))
        elif isinstance(value, Mapping):
            self._budget.spend(len(value), sum(len(each) for each in chain(*value.items()) if isinstance(each, str)))
        return value


def _variable(name: str, scope: Scope) -> Any:
    if name not in scope:
        raise ValueError(f"there is no variable {name[:40]}")
    return scope[name]


def _assign(pipeline: Pipeline, values: Iterable[Any], scope: Scope) -> None:
    for name, value in zip(pipeline.variables, values, strict=False):
        owners = (each for each in scope.maps if pipeline.declares or name in each)
        next(owners, scope)[name] = value


def _entries(values: Any) -> Iterable[tuple[Any, Any]]:
    match type_of(values):
        case "map":
            return ((key, values[key]) for key in sorted(values))
        case "list":
            return enumerate(values)
        case "int":
            return enumerate(range(values))
        case "<nil>":
            return ()
    raise ValueError(f"range takes a list, a map or a number, but got the type {type_of(values)}")
