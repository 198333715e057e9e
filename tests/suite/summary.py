"""One summary of all stages, from their exit codes and JUnit reports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from pytest import ExitCode

SLOWEST = 10
_OUTCOMES = {"failure": "failed", "error": "failed", "skipped": "skipped"}


@dataclass(frozen=True)
class Case:
    id: str  # as pytest takes it
    seconds: float
    outcome: str


def passed(codes: Mapping[str, int]) -> bool:
    """Arguments such as -k may leave some stages without tests, but not all."""
    return set(codes.values()) - {ExitCode.NO_TESTS_COLLECTED} == {ExitCode.OK}


def lines(codes: Mapping[str, int], results: Path, seconds: float) -> Iterator[str]:
    stages = {name: _read(results / f"{name}.xml") for name in codes}
    cases = [case for _, found in stages.values() for case in found]
    yield "Slowest tests, with their fixtures:"
    for case in sorted(cases, key=lambda case: -case.seconds)[:SLOWEST]:
        yield f"{case.seconds:5.0f} s  {case.id}"
    yield ""
    for name, (took, found) in stages.items():
        counts = [f"{count} {outcome}" for outcome, count in sorted(Counter(case.outcome for case in found).items())]
        if codes[name] not in (ExitCode.OK, ExitCode.NO_TESTS_COLLECTED):
            counts.append(f"pytest exited with {codes[name]}")
        yield f"{name:12}{took / 60:5.1f} min  {', '.join(counts) or 'no tests'}"
    yield from sorted({f"{case.outcome.upper()} {case.id}" for case in cases if case.outcome != "passed"})
    yield f"{'Passed' if passed(codes) else 'Failed'} in {seconds / 60:.1f} minutes. JUnit reports: {results}"


def _read(report: Path) -> tuple[float, list[Case]]:
    """The seconds and the tests of a stage. A pytest that crashed leaves no report."""
    if not report.exists():
        return 0.0, []
    (suite,) = ElementTree.parse(report).getroot()
    return float(suite.get("time")), [_case(case) for case in suite.iter("testcase") if case.get("name")]


def _case(element: ElementTree.Element) -> Case:
    name = element.get("name")
    if not name.endswith("]"):
        name = name.rsplit("@", 1)[0]  # xdist appends the test's group
    if module := element.get("classname"):  # empty if the module itself failed
        name = f"{module.replace('.', '/')}.py::{name}"
    outcome = next((_OUTCOMES[child.tag] for child in element if child.tag in _OUTCOMES), "passed")
    return Case(name, float(element.get("time")), outcome)
