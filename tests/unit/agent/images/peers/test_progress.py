from itertools import count

from agent.images.peers.progress import FetchProgress


def test_a_long_transfer_has_few_updates_and_a_last_one() -> None:
    lines: list[str] = []
    progress = FetchProgress(lines.append, count().__next__)  # a second for each step
    progress.total, progress.transferred = 1000 << 20, 2048
    for _ in range(1000):
        progress.advance(1 << 20)
    assert (lines[0], lines[-1]) == ("2MiB of 1000MiB, 2KiB transferred", "1000MiB of 1000MiB, 2KiB transferred")
    assert len(lines) < 50
