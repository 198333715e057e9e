"""Reads the argument `FAULT[=AMOUNT]` of `lab break`. Pure."""

import re
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument

from orchestrator.lab.layout import Fault


class Scale(NamedTuple):
    unit: str
    default: float
    least: float
    most: float


SCALES = {
    Fault.GAP: Scale("s", 5, 0.01, 86_400),
    Fault.LOSS: Scale("%", 5, 0.01, 100),
    Fault.THIN_LINK: Scale("mbit", 8, 0.01, 10_000),
    Fault.SMALL_MTU: Scale("", 1420, 68, 1500),
}


def example(fault: Fault) -> str:
    """The fault with its default amount, if it has one."""
    scale = SCALES.get(fault)
    return f"{fault}={scale.default:g}{scale.unit}" if scale else fault


def parse(text: str) -> tuple[Fault, float]:
    """The fault, and its amount in the unit of its scale; 0 if it has none. Raises InvalidArgument."""
    name, has_amount, amount = text.partition("=")
    if name not in tuple(Fault):
        raise InvalidArgument(f"there is no fault {name!r}; write one of {', '.join(Fault)}")
    fault = Fault(name)
    scale = SCALES.get(fault)
    if not has_amount:
        return fault, scale.default if scale else 0
    if scale is None:
        raise InvalidArgument(f"{text!r}: this fault takes no amount; write only {fault}")
    number = re.fullmatch(rf"([0-9]+(?:\.[0-9]+)?)(?:{scale.unit})?", amount)
    if number is None or not scale.least <= float(number[1]) <= scale.most:
        raise InvalidArgument(
            f"{text!r}: write an amount from {scale.least:g}{scale.unit} to {scale.most:g}{scale.unit}, "
            f"as in {example(fault)}"
        )
    return fault, float(number[1])
