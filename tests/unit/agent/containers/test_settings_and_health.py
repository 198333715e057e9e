"""What a container is made of, and whether it is healthy."""

import errno
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import DeadlineExceeded, InvalidArgument
from swarm.text.signals import parse_signal
from swarm.v1 import types_pb2 as types

from agent.containers import settings
from agent.containers.health import HealthMonitor, HealthTracker, ProbeResult
from agent.containers.settings import HealthCheck, HostPaths, container_settings
from agent.images.interface import ImageConfig
from agent.runtime.interface import BindMount, ExecResult, Paused, TmpfsMount
from tests.support.clock import ManualClock

IMAGE = ImageConfig(entrypoint=("/entry",), command=("run",), environment=("A=1", "B=2"), user="web", directory="/srv")
PATHS = HostPaths(Path("/v"), Path("/e"), Path("/l"), Path("/f"), Path("/r"), Path("/n"))


def spec(**container: object) -> types.TaskSpec:
    return types.TaskSpec(container=types.ContainerSpec(image="web", **container))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("container", "expected"),
    [
        ({}, ("/entry", "run")),
        ({"args": ["x"]}, ("/entry", "x")),
        ({"command": ["/bin/sh"]}, ("/bin/sh",)),
        ({"command": ["/bin/sh"], "args": ["-c", "y"]}, ("/bin/sh", "-c", "y")),
    ],
)
def test_commands_and_args_override_as_with_docker(container: dict[str, object], expected: tuple[str, ...]) -> None:
    assert container_settings("t1", spec(**container), IMAGE, PATHS).arguments == expected


def test_an_image_without_command_needs_one() -> None:
    with pytest.raises(InvalidArgument, match="names no command"):
        container_settings("t1", spec(), ImageConfig(), PATHS)


def test_the_environment_is_merged_and_the_service_has_the_last_word() -> None:
    made = container_settings("abcdefghijklmnop", spec(env=["B=3", "C"]), IMAGE, PATHS)
    assert dict(pair.partition("=")[::2] for pair in made.environment) == {
        "PATH": settings.DEFAULT_PATH,
        "HOSTNAME": "abcdefghijkl",
        "A": "1",
        "B": "3",
        "C": "",
    }
    assert (made.user, made.directory, made.hostname) == ("web", "/srv", "abcdefghijkl")


def test_mounts_of_all_kinds_outer_ones_first() -> None:
    mounts = [
        types.Mount(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data/inner"),
        types.Mount(type=types.MOUNT_TYPE_BIND, source="/host", target="/data", read_only=True),
        types.Mount(type=types.MOUNT_TYPE_TMPFS, target="/tmp", tmpfs_size_bytes=7),
        types.Mount(type=types.MOUNT_TYPE_VOLUME, target="/anon"),
    ]
    image = ImageConfig(command=("x",), volumes=("/anon", "/cache"))
    made = container_settings("t1", spec(mounts=mounts), image, PATHS).mounts
    assert BindMount(Path("/host"), "/data", True) in made
    assert TmpfsMount("/tmp", 7) in made
    assert BindMount(Path("/v/anonymous.t1.3"), "/anon") in made
    assert BindMount(Path("/v/anonymous.t1.5"), "/cache") in made
    assert BindMount(Path("/e/hosts"), "/etc/hosts") in made
    targets = [mount.target for mount in made]
    assert targets.index("/data") < targets.index("/data/inner")


def test_a_mounted_hosts_file_is_the_users() -> None:
    mounts = [types.Mount(type=types.MOUNT_TYPE_BIND, source="/my/hosts", target="/etc/hosts")]
    made = container_settings("t1", spec(mounts=mounts), IMAGE, PATHS).mounts
    assert [mount for mount in made if mount.target == "/etc/hosts"] == [BindMount(Path("/my/hosts"), "/etc/hosts")]


def test_a_read_only_container_writes_nothing_outside_its_volumes() -> None:
    mounts = [types.Mount(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")]
    made = container_settings("t1", spec(mounts=mounts, read_only=True), IMAGE, PATHS)
    writable = {mount.target for mount in made.mounts if isinstance(mount, BindMount) and not mount.read_only}
    assert made.read_only and writable == {"/data"}


@pytest.mark.parametrize(
    ("text", "number"), [("SIGTERM", 15), ("kill", 9), ("9", 9), ("SIGRTMIN+3", 37), ("rtmax-2", 62)]
)
def test_signals(text: str, number: int) -> None:
    assert parse_signal(text) == number


@pytest.mark.parametrize("text", ["SIGNOPE", "0", "1000", "", "SIGTERM+x"])
def test_what_is_no_signal_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument):
        parse_signal(text)


def test_the_services_health_check_overrides_the_images() -> None:
    image = ImageConfig(healthcheck={"Test": ["CMD-SHELL", "true"], "Interval": 5_000_000_000, "Retries": 7})
    found = settings.health_check(types.ContainerSpec(), image)
    assert found is not None
    assert (found.arguments, found.interval, found.retries) == (("/bin/sh", "-c", "true"), 5.0, 7)
    bash = replace(image, shell=("/bin/bash", "-ec"))
    found = settings.health_check(types.ContainerSpec(), bash)
    assert found is not None and found.arguments == ("/bin/bash", "-ec", "true")
    own = types.HealthConfig(test=["CMD", "check"], interval=duration(2))
    found = settings.health_check(types.ContainerSpec(health=own), image)
    assert found is not None
    assert (found.arguments, found.interval, found.retries, found.timeout) == (("check",), 2.0, 7, 30.0)
    assert settings.health_check(types.ContainerSpec(health=types.HealthConfig(test=["NONE"])), image) is None


def test_a_malformed_check_is_refused() -> None:
    with pytest.raises(InvalidArgument):
        settings.health_check(types.ContainerSpec(health=types.HealthConfig(test=["true"])), ImageConfig())


# ----------------------------------------------------------------------------------------------------------- verdicts

CHECK = HealthCheck(("check",), interval=10.0, start_period=0.0, retries=3)
GOOD, BAD = ProbeResult(True), ProbeResult(False, "no")


def test_early_failures_count_for_nothing_and_an_early_success_counts() -> None:
    tracker = HealthTracker(CHECK, 0.0)
    for at in (0.1, 0.3, 0.7):
        tracker = tracker.after(BAD, at)
    assert (tracker.healthy, tracker.failures) == (None, 0)
    assert tracker.after(GOOD, 1.5).healthy is True


def test_failures_in_a_row_after_the_first_interval_are_unhealthy() -> None:
    tracker = HealthTracker(CHECK, 0.0)
    for at in (10.0, 20.0):
        tracker = tracker.after(BAD, at)
    assert tracker.healthy is None
    assert tracker.after(BAD, 30.0).healthy is False


def test_one_success_forgives_the_failures_before() -> None:
    tracker = HealthTracker(CHECK, 0.0, healthy=True)
    for result in (BAD, BAD, GOOD, BAD, BAD):
        tracker = tracker.after(result, 50.0)
    assert tracker.healthy is True


def test_a_healthy_container_gets_no_grace_of_the_start_period() -> None:
    check = HealthCheck(("check",), interval=1.0, start_period=100.0, retries=1)
    assert HealthTracker(check, 0.0, healthy=True).after(BAD, 5.0).healthy is False


def test_probes_are_frequent_at_first_and_then_at_the_interval() -> None:
    tracker = HealthTracker(CHECK, 0.0)
    assert tracker.wait(0.0) < 0.2
    assert HealthTracker(CHECK, 0.0, healthy=True).wait(1.0) == 10.0
    assert HealthTracker(CHECK, 0.0).wait(99.0) == 10.0


def monitor_of(*results: ExecResult | Exception, check: HealthCheck = CHECK) -> HealthMonitor:
    clock, runtime = ManualClock(), AsyncMock()
    runtime.exec.side_effect = results
    return HealthMonitor("t1", check, runtime, clock, AsyncMock(side_effect=clock.advance))


async def test_the_monitor_follows_the_probes() -> None:
    monitor, states = monitor_of(*(ExecResult(code, b"") for code in (1, 0, 1, 1, 1, 0))), []
    for _ in range(6):
        await monitor.next_probe()
        states.append(types.HealthState.Name(monitor.state).removeprefix("HEALTH_STATE_"))
    assert states == ["STARTING", "HEALTHY", "HEALTHY", "HEALTHY", "UNHEALTHY", "HEALTHY"]


async def test_a_freeze_makes_no_container_unhealthy() -> None:
    monitor = monitor_of(*[Paused("frozen")] * 5, ExecResult(1, b"broken"), check=HealthCheck((), interval=0))
    assert ((await monitor.next_probe()).summary, monitor.failures) == ("broken", 1)


@pytest.mark.parametrize(
    ("result", "summary"),
    [
        (DeadlineExceeded("late"), "the check did not finish within 30 s"),
        (OSError(errno.EMFILE, "Too many open files"), "the check could not be run: [Errno 24] Too many open files"),
        (ExecResult(4, b""), "the check exited with code 4"),
    ],
)
async def test_a_check_without_output_says_why_it_failed(result: ExecResult | Exception, summary: str) -> None:
    found = await monitor_of(result).next_probe()
    assert (found.healthy, found.summary, found.probe.output) == (False, summary, summary)


@pytest.mark.parametrize(
    ("printed", "shown"),
    [
        (b"refused\n", "refused"),
        (b"nc: invalid option -- 'z'\n\nUsage: nc HOST PORT\n\n\t-l\tListen\n\t-p PORT\tLocal port\n",
         "nc: invalid option -- 'z' … -p PORT Local port"),
        (b"Traceback:\n  File x\nOSError: refused\n", "Traceback: … OSError: refused"),
        (b"no route\nis the server running?\n", "no route is the server running?"),
    ],
)  # fmt: skip
async def test_the_output_of_a_check_becomes_one_line_that_holds_the_error(printed: bytes, shown: str) -> None:
    assert (await monitor_of(ExecResult(1, printed)).next_probe()).summary == shown
