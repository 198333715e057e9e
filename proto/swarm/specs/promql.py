"""Checks the PromQL expressions of services, and limits them to the series of one stack. Pure.

The library parses an expression, and this module writes the query from the syntax tree. No text of the user reaches
Prometheus except as a checked name or a quoted string, and each selector gets the matcher of the scope. Whatever the writer
does not know is refused. It knows what Prometheus 2.42 and 3 have in common.

The library's own printer does not escape strings, so it must not be used.
"""

import json
import math
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import timedelta
from functools import lru_cache
from typing import Any, NamedTuple

lazy import promql_parser as ast

from swarm.basics.errors import InvalidArgument

MAX_LENGTH = 1000  # characters; this also bounds the recursion of the parser, which is native code
MAX_DEPTH = 32
MAX_SELECTORS = 10
MAX_REPEATS = 32  # the product of all counts such as {3}; the parser compiles each regular expression
MAX_RANGE = timedelta(days=1)
MAX_OFFSET = timedelta(days=7)
MAX_SUBQUERY_STEPS = 240
DEFAULT_STEP = timedelta(seconds=15)  # of subqueries

_AGGREGATIONS = frozenset((
    "sum", "min", "max", "avg", "group", "stddev", "stdvar", "count", "count_values", "bottomk", "topk", "quantile",
))  # fmt: skip
_FUNCTIONS = frozenset((
    "abs", "absent", "absent_over_time", "avg_over_time", "ceil", "changes", "clamp", "clamp_max", "clamp_min",
    "count_over_time", "day_of_month", "day_of_week", "day_of_year", "days_in_month", "delta", "deriv", "exp", "floor",
    "histogram_quantile", "hour", "idelta", "increase", "irate", "label_replace", "last_over_time", "ln", "log10", "log2",
    "max_over_time", "min_over_time", "minute", "month", "predict_linear", "present_over_time", "quantile_over_time",
    "rate", "resets", "round", "scalar", "sgn", "sort", "sort_desc", "sqrt", "stddev_over_time", "stdvar_over_time",
    "sum_over_time", "time", "timestamp", "vector", "year",
))  # fmt: skip
_TOO_LARGE = "the expression has a duration or a time that is too large; write a smaller one"
_REPEAT = re.compile(r"\{[\s0-9,]*?([0-9]+)[\s,]*\}")
_ENCODED = re.compile(r"(?<!\\)(?:\\\\)*\\[xuU0-7]")  # such an escape could hide a count
_METRIC = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]*")
_LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")


class Scope(NamedTuple):
    """The label that all series of an expression must have."""

    label: str
    value: str

    @property
    def matcher(self) -> str:
        return f"{self.label}={quoted(self.value)}"


class Query(NamedTuple):
    text: str  # it yields an instant vector
    metrics: frozenset[str]  # the names that it reads


def quoted(text: str) -> str:
    """The text as a string of PromQL."""
    return json.dumps(text, ensure_ascii=False)  # PromQL knows all escapes that this writes


def check_expression(text: str, *, allows_scalar: bool = False) -> None:
    """Raises InvalidArgument if the swarm would not evaluate the expression."""
    scoped_query(text, Scope("stack", "any"), allows_scalar=allows_scalar)


@lru_cache(maxsize=1024)
def scoped_query(text: str, scope: Scope, *, allows_scalar: bool = False) -> Query:
    """The query that evaluates the expression on the series of the scope alone. Raises InvalidArgument."""
    tree, writer = _parse(text), _Writer(scope)
    try:
        written = writer.write(tree, 0)
    except ValueError, OverflowError:  # Python cannot hold the value of a node
        raise InvalidArgument(_TOO_LARGE) from None
    if (type_ := _type_of(tree)) == ast.ValueType.Scalar and allows_scalar:
        written = f"vector({written})"
    elif type_ == ast.ValueType.Matrix:
        raise InvalidArgument("the expression yields a range; wrap it in a function, such as rate or max_over_time")
    elif type_ != ast.ValueType.Vector:
        raise InvalidArgument("the expression yields no series; write one such as max(queue_length) > 100")
    return Query(written, frozenset(writer.metrics))


def _parse(text: str) -> Any:
    if len(text) > MAX_LENGTH:
        raise InvalidArgument(f"the expression has {len(text)} characters; at most {MAX_LENGTH} are allowed")
    if "`" in text and "\\" in text:  # the library reads escapes there, and Prometheus does not
        raise InvalidArgument('the expression has a backslash and backticks; write its strings as "a\\\\.b"')
    if _ENCODED.search(text):
        raise InvalidArgument("the expression has a character's number as an escape; write the character itself")
    if re.search(r"\(\?[a-zA-Z-]*x", text):  # only the library knows it, and it could hide a count too
        raise _unsupported("the flag x of regular expressions")
    if math.prod(max(1, int(count)) for count in _REPEAT.findall(text)) > MAX_REPEATS:
        raise InvalidArgument("the expression repeats too much in regular expressions; write + instead of a count")
    try:
        return ast.parse(text)
    except ValueError as error:
        raise InvalidArgument(f"the expression is not valid PromQL: {' '.join(str(error).split())[:200]}") from None
    except KeyboardInterrupt, SystemExit:
        raise
    except BaseException:  # noqa: BLE001 - a panic of Rust is no Exception, and its class cannot be imported
        raise InvalidArgument(_TOO_LARGE) from None


def _type_of(node: Any) -> Any:
    match node:
        case ast.ParenExpr() | ast.UnaryExpr():
            return _type_of(node.expr)
        case ast.BinaryExpr():
            is_scalar = _type_of(node.lhs) == _type_of(node.rhs) == ast.ValueType.Scalar
            return ast.ValueType.Scalar if is_scalar else ast.ValueType.Vector
        case ast.Call():
            return node.func.return_type
        case ast.NumberLiteral():
            return ast.ValueType.Scalar
        case ast.StringLiteral():
            return ast.ValueType.String
    return ast.ValueType.Matrix if isinstance(node, ast.MatrixSelector | ast.SubqueryExpr) else ast.ValueType.Vector


@dataclass
class _Writer:
    scope: Scope
    metrics: list[str] = field(default_factory=list)  # one for each selector
    is_in_subquery: bool = False

    def write(self, node: Any, depth: int) -> str:  # noqa: C901, PLR0911
        if (depth := depth + 1) > MAX_DEPTH:
            raise InvalidArgument(f"the expression is nested more than {MAX_DEPTH} levels deep; simplify it")
        match node:
            case ast.NumberLiteral():
                return repr(node.val)
            case ast.StringLiteral():
                return quoted(node.val)
            case ast.ParenExpr():
                return f"({self.write(node.expr, depth)})"
            case ast.UnaryExpr():
                return f"-{self.write(node.expr, depth)}"
            case ast.BinaryExpr():
                return f"{self.write(node.lhs, depth)} {_operator(node)} {self.write(node.rhs, depth)}"
            case ast.VectorSelector():
                return self._selector(node) + _offset(node)
            case ast.MatrixSelector():
                selector = node.vector_selector
                return f"{self._selector(selector)}[{_duration(node.range, MAX_RANGE)}]{_offset(selector)}"
            case ast.SubqueryExpr():
                return self._subquery(node, depth)
            case ast.AggregateExpr():
                return self._aggregation(node, depth)
            case ast.Call():
                return self._call(node, depth)
        raise _unsupported("this syntax")

    def _selector(self, node: Any) -> str:
        if node.matchers.or_matchers:
            raise _unsupported("`or` between braces")
        if not _METRIC.fullmatch(node.name or ""):
            raise InvalidArgument('each selector must begin with the name of a metric, as in jobs{queue="mail"}')
        self.metrics.append(node.name)
        if len(self.metrics) > MAX_SELECTORS:
            raise InvalidArgument(f"the expression has more than {MAX_SELECTORS} selectors; simplify it")
        signs = (
            (ast.MatchOp.Equal, "="),
            (ast.MatchOp.NotEqual, "!="),
            (ast.MatchOp.Re, "=~"),
            (ast.MatchOp.NotRe, "!~"),
        )
        matchers = [f"__name__={quoted(node.name)}", self.scope.matcher]
        for each in node.matchers.matchers:
            sign = next(sign for op, sign in signs if op == each.op)
            matchers.append(f"{_label(each.name)}{sign}{quoted(each.value)}")
        return f"{{{','.join(matchers)}}}"

    def _subquery(self, node: Any, depth: int) -> str:
        step = node.step or DEFAULT_STEP
        if self.is_in_subquery:
            raise _unsupported("a subquery inside another")
        if node.range > step * MAX_SUBQUERY_STEPS or step < timedelta(seconds=1):
            raise InvalidArgument(
                f"a subquery has at most {MAX_SUBQUERY_STEPS} steps of 1s or more; write a longer step"
            )
        self.is_in_subquery = True
        inner = self.write(node.expr, depth)
        self.is_in_subquery = False
        return f"({inner})[{_duration(node.range, MAX_RANGE)}:{_duration(step, MAX_RANGE)}]{_offset(node)}"

    def _aggregation(self, node: Any, depth: int) -> str:
        if (name := str(node.op)) not in _AGGREGATIONS:
            raise _unsupported(name)
        if (modifier := node.modifier) is not None:
            name += f" {'by' if modifier.type == ast.AggModifierType.By else 'without'} {_labels(modifier.labels)} "
        arguments = (each for each in (node.param, node.expr) if each is not None)
        return f"{name}({', '.join(self.write(each, depth) for each in arguments)})"

    def _call(self, node: Any, depth: int) -> str:
        if (name := node.func.name) not in _FUNCTIONS:
            raise _unsupported(f"the function {name}")
        arguments = [self.write(each, depth) for each in node.args]
        if name == "label_replace" and arguments[2].count("$") > 1:  # nested calls would multiply a label's length
            raise _unsupported("label_replace with several groups in its replacement")
        return f"{name}({', '.join(arguments)})"


def _operator(node: Any) -> str:
    words, modifier = [str(node.op)], node.modifier
    if modifier is None:
        return words[0]
    if modifier.fill_values.lhs is not None or modifier.fill_values.rhs is not None:
        raise _unsupported("fill")
    if modifier.return_bool:
        words.append("bool")
    if (matching := modifier.matching) is not None:
        words += ["on" if matching.type == ast.LabelModifierType.Include else "ignoring", _labels(matching.labels)]
    if modifier.card in (ast.VectorMatchCardinality.ManyToOne, ast.VectorMatchCardinality.OneToMany):
        side = "left" if modifier.card == ast.VectorMatchCardinality.ManyToOne else "right"
        words += [f"group_{side}", _labels(modifier.group_labels or ())]
    return " ".join(words)


def _offset(node: Any) -> str:
    if node.at is not None:
        raise _unsupported("@")
    return f" offset {_duration(node.offset, MAX_OFFSET)}" if node.offset else ""


def _duration(span: timedelta, maximum: timedelta) -> str:
    if not timedelta(milliseconds=1) <= span <= maximum:
        raise InvalidArgument(f"ranges must be from 1ms to {MAX_RANGE.days}d, and offsets up to {MAX_OFFSET.days}d")
    return f"{span // timedelta(milliseconds=1)}ms"


def _label(name: str) -> str:
    if not _LABEL.fullmatch(name):
        raise _unsupported(f"the label name {name[:50]!r}")
    return name


def _labels(names: Iterable[str]) -> str:
    return f"({', '.join(map(_label, names))})"


def _unsupported(what: str) -> InvalidArgument:
    return InvalidArgument(f"the swarm does not evaluate {what}; write the expression without it")
