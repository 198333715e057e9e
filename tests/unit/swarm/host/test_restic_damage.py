"""Errors of `restic check` that are no damage. They are recorded, because restic retries them for minutes."""

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.host import restic
from swarm.host.process import Completed
from swarm.v1.control_pb2 import BackupRepository

PACK, OTHER = "a" * 64, "b" * 64
RESET = "read: connection reset by peer"


@pytest.mark.parametrize(
    ("reports", "stored"),
    [
        pytest.param([f"pack {PACK} failed to download: StreamPack: {RESET}"] * 2, "", id="no download, 0.14"),
        pytest.param([f"pack {PACK} contains 1 errors: [partial download error: {RESET}]"] * 2, "", id="half, 0.18"),
        pytest.param([f"{RESET}\npack {PACK}: does not exist"] * 2, PACK, id="no listing"),
        pytest.param([f"pack {PACK}: does not exist", f"pack {OTHER}: does not exist"], "", id="two prunes"),
        pytest.param(
            [f"check successful on second attempt, original error pack {PACK} contains 1 errors: [unexpected pack id"]
            * 2,
            "",
            id="wrong in transit",
        ),
    ],
)
async def test_the_check_has_no_result(reports: list[str], stored: str, monkeypatch: pytest.MonkeyPatch) -> None:
    remaining = iter(reports)

    async def run(words: list[str], **_: object) -> Completed:
        if "list" in words:
            return Completed((), 0, stored.encode(), b"")
        return Completed((), 1, b"", f"{next(remaining)}\nFatal: repository contains errors\n".encode())

    monkeypatch.setattr(restic, "run", run)
    repository = BackupRepository(
        plan={"target": "s3:host/bucket"}, secret=b"RESTIC_PASSWORD=a\nAWS_ACCESS_KEY_ID=b\nAWS_SECRET_ACCESS_KEY=c"
    )
    with pytest.raises(FailedPrecondition) as failure:
        await restic.Restic(repository).read_back(0, 30)
    assert str(failure.value) == f"s3:host/bucket: {reports[1].splitlines()[0]}"
