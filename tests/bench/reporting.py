"""Prints the progress and the tables of comparisons."""

import statistics
import sys


def say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def report(names: list[str], times: dict[tuple[str, str], list[float]], title: str = "seconds") -> None:
    """One line for each figure: median (minimum–maximum) of each subject, and the ratio of each other to the first."""
    header = f"{title + ': median (min–max)':36}" + "".join(f"{name:>26}" for name in names)
    print(header + "      ratio" * (len(names) - 1))
    for figure in dict.fromkeys(figure for figure, _ in times):
        cells, medians = "", []
        for name in names:
            values = times[figure, name]
            if values:
                medians.append(statistics.median(values))
                cells += f"{medians[-1]:12.2f} ({min(values):.2f}–{max(values):.2f})".rjust(26)
            else:
                medians.append(0)
                cells += "–".rjust(26)
        ratio = "".join(f"{each / medians[0]:10.1f}×" if each and medians[0] else " " * 11 for each in medians[1:])
        print(f"{figure:36}{cells}{ratio}", flush=True)
