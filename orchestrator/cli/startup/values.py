"""Converts the plainly valid values of parameters without pydantic.

typer loads pydantic to convert any value, even that of an absent option, and a short command then takes 50 % longer.
All other values still go to typer's converter, so it reports every error.
"""

import os
import re
from functools import cached_property
from pathlib import Path
from typing import Any

import typer.core
from typer._coercion import RuntimeParam, TypeDescriptor, build_runtime_param

_NOT_PLAIN = sentinel("_NOT_PLAIN")


def set_up() -> None:
    """Makes typer use `Converter` for all parameters."""
    vars(typer.core)["build_runtime_param"] = Converter


class Converter:
    """Replaces typer's converter of one parameter. Of typer's constraints, it knows only `min`, `max` and `parser`."""

    def __init__(self, descriptor: TypeDescriptor) -> None:
        self._descriptor = descriptor

    def coerce(self, value: Any, param: Any, ctx: Any) -> Any:
        if value is None:
            return None
        if self._descriptor.is_variadic and isinstance(value, list | tuple):
            items = list(map(self._plain, value))
            if _NOT_PLAIN not in items:
                return items
        elif not self._descriptor.is_variadic and (plain := self._plain(value)) is not _NOT_PLAIN:
            return plain
        return self._typers.coerce(value, param=param, ctx=ctx)

    @cached_property
    def _typers(self) -> RuntimeParam:
        return build_runtime_param(self._descriptor)

    def _plain(self, value: Any) -> Any:
        kind, info = self._descriptor.item_type, self._descriptor.parameter_info
        if info.parser is not None:
            return _NOT_PLAIN
        if kind in (str, bool) and type(value) is kind:
            return value
        if kind is int and re.fullmatch(r"-?[0-9]{1,18}", str(value)):
            number = int(value)
            if (info.min is None or info.min <= number) and (info.max is None or number <= info.max):
                return number
        if kind is Path and (not os.access(value, os.F_OK) or os.access(value, os.R_OK)):
            return Path(value)
        return _NOT_PLAIN
