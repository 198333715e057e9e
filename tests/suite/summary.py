"""One summary of all stages."""

from collections import Counter
from collections.abc import Iterator, Sequence

from tests.suite.results import Results, flaky
from tests.suite.stages import Run, Stage
from tests.support import rights

SLOWEST = 10


def lines(runs: Sequence[Run], results: Results) -> Iterator[str]:
    ran = [result for run in runs for result in run.results]
    if ran:
        yield "Slowest tests, with their fixtures:"
    for result in sorted(ran, key=lambda result: -result.seconds)[:SLOWEST]:
        yield f"{result.seconds:5.0f} s  {result.test}"
    yield f"\n{'minutes':26}{'wall':>6}{'CPU':>6}"
    for run in runs:
        counts = [f"{count} {name}" for name, count in sorted(Counter(each.outcome for each in run.results).items())]
        if not run.passed:
            counts.append(f"pytest exited with {run.code}")
        yield f"{_times(run.stage.name, [run])}  {', '.join(counts) or 'no tests'}"
    yield _times("total", runs)
    listed = ("failed",) if rights.missing() else ("failed", "skipped")  # `not_run` counts the others
    yield from sorted({f"{result.outcome.upper()} {result.test}" for result in ran if result.outcome in listed})
    yield from flaky_lines(results)


def not_run(runs: Sequence[Run], left_out: Sequence[Stage], missing_rights: str) -> str:
    """The last line of a run that lacks the rights for a lab."""
    skipped = sum(result.outcome == "skipped" for run in runs for result in run.results)
    stages = "".join(f" and the stage {stage.name}" for stage in left_out)
    return f"Not run: {skipped} skipped tests{stages}; they need {missing_rights}"


def flaky_lines(results: Results) -> list[str]:
    return [f"FLAKY {test}" for test in sorted(flaky(results.read()))]


def _times(name: str, runs: Sequence[Run]) -> str:
    return f"{name:26}{sum(run.seconds for run in runs) / 60:6.1f}{sum(run.cpu_seconds for run in runs) / 60:6.1f}"
