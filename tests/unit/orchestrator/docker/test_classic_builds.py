"""The query of the classic builder, and its output."""

import json

import pytest
from swarm.basics.errors import SwarmError
from swarm.http.messages import MultiMap
from swarm.v1.builds_pb2 import BuildOptions, StepProgress

from orchestrator.docker.buildkit.frontend import STORE, Export, options_of
from orchestrator.docker.classic_builds import ClassicOutput, attributes_of, build_failure


def options(squash: bool = False, **query: str) -> BuildOptions:
    return options_of(attributes_of(MultiMap(query), no_cache=False, pull=True, squash=squash), Export(STORE))


def test_the_query_of_dockers_command_line() -> None:
    unset = {"cpushares": "0", "cpusetcpus": "", "memswap": "0", "cgroupparent": "", "networkmode": "default"}
    found = options(
        **unset, memory="4096", shmsize="1024", ulimits='[{"Name": "nofile", "Soft": 5, "Hard": 6}]', labels="null",
        buildargs='{"A": "1", "B": null}', extrahosts="a:fe80::1", dockerfile="sub/File", platform="linux/arm64",
    )  # fmt: skip
    assert found == BuildOptions(
        memory_bytes=4096, shm_size_bytes=1024, ulimits=["nofile=5:6"], build_args={"A": "1"}, hosts=["a:fe80::1"],
        file="sub/File", platform="linux/arm64", pull=True,
    )  # fmt: skip


def test_limits_of_cpu_time_and_swap() -> None:
    found = options(cpusetcpus="0-1", cpusetmems="0", cpuquota="5000", cpuperiod="9000", cpushares="7", memswap="-1")
    assert (found.cpus, found.memory_nodes, found.memory_swap_bytes) == ("0-1", "0", -1)
    assert (found.cpu_quota, found.cpu_period, found.cpu_shares) == (5000, 9000, 7)


@pytest.mark.parametrize("query", [{"cgroupparent": "/other"}, {"squash": True}])
def test_options_without_an_effect_are_refused(query) -> None:
    with pytest.raises(SwarmError, match="does not support"):
        options(**query)


def test_only_the_steps_of_instructions_are_shown() -> None:
    steps = [
        StepProgress(number=1, title="[internal] load build context", output=b"transferring\n"),
        StepProgress(number=2, title="[internal] load metadata for web", state=StepProgress.STATE_DONE),
        StepProgress(number=3, title="[2/3] COPY a /", state=StepProgress.STATE_CACHED),
        StepProgress(number=4, title="[last 3/3] RUN [ 1/2] ] x", output="aä".encode()[:2]),
        StepProgress(number=4, output="aä".encode()[2:]),
        StepProgress(number=4, output=b"oh\n", stderr=True),
    ]
    shown = ClassicOutput()
    assert [text for step in steps for text in shown.step(step)] == [
        *("FROM web\n", "Step 2/3 : COPY a /\n", " ---> Using cache\n", "Step 3/3 : RUN [ 1/2] ] x\n"),
        *("a", "ä", "\x1b[91moh\n\x1b[0m"),
    ]


def test_a_failed_command_has_dockers_words() -> None:
    failed = build_failure('Dockerfile:3: the command "/bin/sh -c exit 2" failed with exit code 2')
    message = "The command '/bin/sh -c exit 2' returned a non-zero code: 2"
    assert json.loads(failed)["errorDetail"] == {"message": message, "code": 2}
