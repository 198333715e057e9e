"""`python -m orchestrator.cli.unattended` runs `stack deploy` for a followed stack. Only the leader starts it, in a sandbox.

Its input is a job in JSON. The certificate arrives that way and stays in memory, so no file or variable can bring it into a
secret or an image. The descriptor `error` gets the sentence with which the command fails.
"""

import json
import os
import sys

from swarm.host import linux
from swarm.identity.peers import TlsMaterial

from orchestrator.cli.main import run
from orchestrator.client.target import Target


def main() -> None:
    linux.hide_memory()  # from the programs that the command starts
    job = json.load(sys.stdin)
    del os.environ["PYTHONPATH"]
    os.environ.update(job["variables"])
    tls = TlsMaterial(*(pem.encode() for pem in job["tls"]))

    def fail(sentence: str, code: int) -> int:
        os.write(job["error"], sentence.encode(errors="replace"))
        return code

    os._exit(run(job["arguments"], Target(job["manager"], unattended=tls), fail))  # skips the slow shutdown of gRPC


if __name__ == "__main__":
    main()
