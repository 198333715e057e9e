"""The lines that show a build."""

from swarm.v1.builds_pb2 import StepProgress

from orchestrator.cli.builds.progress import LAST_LINES, BuildDisplay


def shown(progress: BuildDisplay, *updates: StepProgress) -> list[str]:
    return [line for now, update in enumerate(updates) for line in progress.lines(update, now)]


def test_parallel_steps_keep_their_own_lines() -> None:
    assert shown(
        BuildDisplay(24),
        StepProgress(number=1, title="[a 1/1] RUN <<END\n  make everything", output=b"caf\xc3"),
        StepProgress(number=2, title="[b 1/1] RUN b", output=b"two\nthree"),
        StepProgress(number=1, output=b"error\n", stderr=True),
        StepProgress(number=1, output=b"\xa9\n", state=StepProgress.STATE_DONE),
        StepProgress(number=2, state=StepProgress.STATE_CANCELLED),
        StepProgress(number=3, title="[c 1/1] RUN c", state=StepProgress.STATE_CACHED),
    ) == [
        "#1 [a 1/1] RUN <<END ma…", "#2 [b 1/1] RUN b", "#2 0.0 two", "#1 2.0 error", "#1 3.0 café", "#1 DONE 3.0s",
        "#2 3.0 three", "#2 CANCELED", "#3 [c 1/1] RUN c", "#3 CACHED",
    ]  # fmt: skip


def test_escape_sequences_and_progress_bars_are_left_out() -> None:
    output = b"\x1b]0;title\x07\x1b[1;32mgreen\x1b[0m\x1b[2J\r\n10%\r50%\r\x1b[K100%\n"
    assert shown(BuildDisplay(80), StepProgress(number=1, output=output))[1:] == ["#1 0.0 green", "#1 0.0 100%"]


def test_a_failure_repeats_only_the_last_lines() -> None:
    progress = BuildDisplay(80)
    output = b"".join(b"%d\n" % number for number in range(100))
    shown(progress, StepProgress(number=1, title="RUN a", output=output, state=StepProgress.STATE_FAILED))
    assert progress.failure()[1:-1] == [" > RUN a:", *(f"0.0 {number}" for number in range(100 - LAST_LINES, 100))]
