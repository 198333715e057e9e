"""A real S3 server, SeaweedFS. Run it in a network namespace of the test, because its parts listen on fixed ports."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.programs import program
from tests.support.waiting import eventually

PORT = 9000
KEYS = "AWS_ACCESS_KEY_ID=ann\nAWS_SECRET_ACCESS_KEY=umbrellas\n"
# The server has sockets with fixed names in /tmp. The mount may hide the program, so it is opened first.
_WITH_OWN_TMP = 'exec 3<"$0" && mount --bind . /tmp && cd /tmp && exec /proc/self/fd/3 "$@"'


@contextmanager
def serving(directory: Path, address: str, *enter: str) -> Iterator[str]:
    """Yields the server as the start of a backup target. It has no buckets. `enter`: a command that enters the namespace."""
    user = {"name": "ann", "credentials": [{"accessKey": "ann", "secretKey": "umbrellas"}], "actions": ["Admin"]}
    (directory / "users.json").write_text(json.dumps({"identities": [user]}))
    command = [
        *enter, "unshare", "--mount", "sh", "-c", _WITH_OWN_TMP, program("weed"),
        "server", "-dir=/tmp", f"-ip={address}", "-master.telemetry=false",
        "-master.raftHashicorp", "-master.electionTimeout=1s", "-volume.max=100", "-volume.minFreeSpace=0",
        "-s3", f"-s3.port={PORT}", "-s3.config=users.json", "-s3.port.iceberg=0",
    ]  # fmt: skip
    with (
        (directory / "server.log").open("ab") as log,
        subprocess.Popen(command, cwd=directory, env={"HOME": "/tmp"}, stdout=log, stderr=log) as process,
    ):
        try:
            listeners = [*enter, "ss", "-Hltn", f"sport = {PORT}"]  # this process may have no route there
            eventually(lambda: subprocess.check_output(listeners, timeout=60), timeout=180, period=0.5)
            yield f"s3:http://{address}:{PORT}"
        finally:
            process.kill()
