"""The builder with a real image store, overlay mounts and containers."""

import asyncio
import io
import json
import os
import random
import shutil
import socket
import stat
import subprocess
import sys
import tarfile
from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import (
    FailedPrecondition,
    InternalError,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
)
from swarm.v1.builds_pb2 import BuildOptions, StepProgress

from agent.images.build import builder
from agent.images.build.run.network import BuildNetworks
from agent.images.build.snapshots import MAX_LAYERS
from agent.images.interface import HOST_NETWORK
from agent.images.storage import pruning
from agent.network.host import devices
from agent.runtime import host
from tests.support.building import Built, LocalClient, build_with, options_for
from tests.support.images.build_node import SHELL, TAG, Node, command_lines, node
from tests.support.waiting import eventually

__all__ = ["node"]

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("buildah") is None, reason="needs root and buildah"),
]


@pytest.fixture(params=["overlay", "vfs"])
def either(node: Node, request: pytest.FixtureRequest) -> Node:
    (node.directory / f"state/images/{request.param}-images").mkdir(parents=True)
    return node


async def until_output(node: Node, text: str, then: Callable[[], Any], **options: Any) -> Built:
    """Builds, and awaits `then()` when a step has printed `text`. Cancels the build if that returns True."""
    building = node.images.builder.build(options_for(node.context, **options), LocalClient({"": node.context}))
    built = Built([])
    async with aclosing(building) as messages:
        async for message in messages:
            built.messages.append(message)
            if text.encode() in message.step.output and await then():
                break
    return built


# -------------------------------------------------------------------------------------------------------------- layers


@pytest.mark.essential
async def test_layers_have_what_steps_change_and_no_mount_points(either: Node) -> None:
    await either.build(
        "RUN mkdir -p /d/old /kept && echo 1 >/d/old/f && echo 1 >/gone && echo 1 >/kept/f\n", tags=["localhost/a"]
    )
    mounts = "--mount=type=cache,target=/var/cache/x --mount=type=tmpfs,target=/kept/t --mount=type=secret,id=s"
    text = f"""FROM localhost/a
RUN {mounts} rm -r /d /gone && mkdir /d /sbin && echo 2 >/d/new && ln /d/new /d/same && touch /var/mine /var/cache/x/f
RUN chown 5 /d/new && chmod 4711 /d/new && ln -s /nowhere /-link && touch '/back\\slash' "$(printf '/\\377')"
"""
    await either.build(text, "", client=LocalClient({}, {"s": b"x"}))
    files = await either.files()
    expected = ["-link", "back\\slash", "d", "d/new", "d/same", "kept", "kept/f", "sbin", "var", "var/mine", "\udcff"]
    assert sorted(files) == expected
    assert files["d/new"] == (stat.S_IFREG | 0o4711, 5, b"2\n") and files["-link"][2] == b"/nowhere"


async def test_a_file_with_the_size_and_time_of_the_one_below_reaches_its_layer(either: Node) -> None:
    for name in "ab":
        (either.context / name).write_text(name)
        os.utime(either.context / name, (1000, 1000))
    await either.build("FROM scratch\nCOPY a /x\nCOPY b /x\n", "")
    assert (await either.files())["x"][2] == b"b"


@pytest.mark.essential
async def test_a_cached_build_gives_the_same_image_and_starts_no_process(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "RUN date >/made\nFROM scratch\nCOPY --from=shell /made /\nWORKDIR /w\nENV A=b\n"
    first = await node.build(text)
    node.restart()
    with monkeypatch.context() as patched:
        patched.setattr(subprocess, "Popen", None)
        again = await node.build(text)
    assert again.image_id == first.image_id and again.executed == []
    await node.images.remove(TAG, force=False)
    assert (await node.build(text)).image_id == first.image_id, "the layers are packed again, byte for byte"


async def test_steps_after_one_that_ran_again_run_again(node: Node) -> None:
    text = "FROM shell AS a\nRUN head -c9 /dev/urandom >/r && echo >/same\nFROM a AS b\nRUN cp /r /copy\n"
    text += "FROM scratch\nCOPY --from=a /same /\nCOPY --from=b /r /copy /\n"
    await node.build(text)
    built = await node.build(text, no_cache_stages=["a"])
    assert [step.split()[1] for step in built.executed] == ["head", "cp", "--from=b"]
    files = await node.files()
    assert files["r"] == files["copy"]
    assert len((await node.build(text, no_cache=True)).executed) == 6


async def test_a_build_without_the_cache_fills_it_also_if_stages_begin_alike(node: Node) -> None:
    text = "FROM shell AS a\nWORKDIR /app\nRUN echo >a\nFROM shell\nWORKDIR /app\nRUN echo >b\nCOPY --from=a /app .\n"
    first = await node.build(text, no_cache=True)
    second = await node.build(text)
    assert (second.executed, second.image_id) == ([], first.image_id)


async def test_build_arguments_count_for_the_cache_and_proxies_do_not(node: Node) -> None:
    text = "ARG V\nRUN echo $V $HTTP_PROXY >/v\n"
    await node.build(text, build_args={"V": "1"})
    assert len((await node.build(text, build_args={"V": "2", "HTTP_PROXY": "x"})).executed) == 1
    assert (await node.build(text, build_args={"V": "2", "HTTP_PROXY": "y"})).executed == []
    assert (await node.files())["v"][2] == b"2 x\n"


async def test_a_linked_copy_keeps_the_links_and_modes_of_its_destination(node: Node) -> None:
    (node.context / "f").write_text("f")
    await node.build("RUN mkdir -m 1777 /real && ln -s real /link\nCOPY --link f /link/\n")
    files = await node.files()
    assert sorted(files) == ["link", "real", "real/f"] and files["real"][0] == stat.S_IFDIR | 0o1777


def _change(directory: Path, rng: random.Random) -> None:
    """One random change. Times stay as they are, and all files have the same size."""
    path, other = (directory / rng.choice(("a", "b")) / rng.choice("xyz") for _ in range(2))
    kind = rng.choice(("content", "content", "mode", "link", "rename", "delete", "directory"))
    if kind == "mode" and path.exists() and not path.is_symlink():
        path.chmod(path.stat().st_mode ^ 0o011)
    elif kind == "rename" and os.path.lexists(path) and not os.path.lexists(other):
        path.rename(other)
    elif kind != "content" or path.is_symlink() or path.is_dir():
        path.rmdir() if path.is_dir() and not path.is_symlink() else path.unlink(missing_ok=True)
    if kind == "content":
        path.write_bytes(rng.randbytes(4))
        os.utime(path, (1000, 1000))
    elif kind == "link":
        path.symlink_to(rng.choice(("keep", "../a/keep", "nowhere")))
    elif kind == "directory":
        path.mkdir()


@pytest.mark.parametrize("seed", range(2))
async def test_a_cached_build_equals_an_uncached_one_after_any_change(node: Node, seed: int) -> None:
    await node.build("", tags=["localhost/shell"])
    text = """FROM scratch AS sources
COPY b /b
FROM localhost/shell AS mounting
RUN --network=none --mount=source=a,target=/a --mount=from=sources,source=/b,target=/b mkdir /out && cp -a /a /b /out
FROM scratch
COPY a /copied
COPY --link b/[kx]* /matched/
COPY --from=mounting /out /mounted
"""
    rng = random.Random(seed)
    for name in "ab":
        (node.context / name).mkdir()
        (node.context / name / "keep").write_text(name)

    async def result(**options: Any) -> dict[str, object]:
        built = await node.build(text, "", output=BuildOptions.OUTPUT_FILES, **options)
        with tarfile.open(fileobj=io.BytesIO(built.files)) as tar:
            return {
                one.name: (one.isdir(), one.mode, one.linkname, one.isreg() and tar.extractfile(one).read())  # type: ignore[union-attr]
                for one in tar
            }

    for step in range(15):
        _change(node.context, rng)
        try:
            cached: object = await result()
        except NotFound as error:  # a wildcard has matched a link that leads nowhere
            cached = str(error)
            with pytest.raises(NotFound):
                await result(no_cache=True)
        else:
            assert cached == await result(no_cache=True), f"after change {step}"


async def test_a_stage_can_have_many_layers_but_not_too_many(node: Node) -> None:
    steps = "".join(f"WORKDIR /{number}\n" for number in range(MAX_LAYERS - 3))
    assert (
        len((await node.build(f"{steps}RUN ls /\n", output=BuildOptions.OUTPUT_NONE)).output.split()) >= MAX_LAYERS - 3
    )
    with pytest.raises(InvalidArgument, match=f"Dockerfile:129: a stage can have at most {MAX_LAYERS} layers"):
        await node.build(f"{steps}RUN ls /\nRUN true\n")


async def test_named_contexts_are_opened_once_and_may_be_a_base(node: Node) -> None:
    other = node.directory / "other"
    other.mkdir()
    (other / "f").write_text("f")
    client = LocalClient({"": node.context, "other": other})
    text = "FROM other\nCOPY busybox Dockerfile /bin/\nCOPY --from=other f /g\n"
    await node.build(text, "", client=client, contexts={"other": "client:other", "unused": "client:unused"})
    assert sorted(client.asked) == [("", ["/Dockerfile", "/busybox"]), ("other", [".", "/f"])]  # type: ignore[type-var]
    assert sorted(await node.files()) == ["f", "g"]
    details = await node.images.inspect(TAG)
    history: Any = details.document["history"]
    assert len(history) == len(details.layers) == 3


# ----------------------------------------------------------------------------------------------------------------- RUN


@pytest.mark.parametrize(
    ("step", "words"),
    [
        ('["/bin/nosuch"]', "Dockerfile:4: the command is not in the image: .*/bin/nosuch"),
        ("exit 3", 'Dockerfile:4: the command "/bin/sh -c exit 3" failed with exit code 3$'),
        ("--mount=type=secret,id=s,required true", 'Dockerfile:4: the secret "s" is required'),
        ("--mount=type=ssh,required true", 'Dockerfile:4: the SSH agent "default" is required'),
        ("--mount=source=nosuch,target=/x true", "Dockerfile:4: .*nosuch"),
        ("true\nUSER nobody\nRUN true", 'Dockerfile:6: user "nobody" is not in the image'),
    ],
)
async def test_a_failed_step_says_where_and_why(node: Node, step: str, words: str) -> None:
    with pytest.raises(SwarmError, match=words):
        await node.run(f"--network=none {step}")


async def test_a_step_has_the_restrictions_of_a_task_and_the_options_of_the_build(node: Node) -> None:
    command = "grep -E 'CapEff|Seccomp:' /proc/self/status; ulimit -n; df -k /dev/shm; cat /etc/hosts; echo pid $$ >/dev/stderr"
    output = await node.run(command, ulimits=["nofile=77"], shm_size_bytes=3 << 20, hosts=["db:192.0.2.7"])
    for expected in ("a80425fb", "Seccomp:\t2", "\n77\n", " 3072 ", "192.0.2.7\tdb", "pid 1\n"):
        assert expected in output
    with pytest.raises(InternalError, match=r"exit code 137; .*--memory"):
        await node.run('["dd", "if=/dev/zero", "of=/dev/null", "bs=64M", "count=1"]', memory_bytes=16 << 20)


async def test_a_step_has_the_cpu_limits_of_the_build(node: Node) -> None:
    command = (
        "grep Cpus_allowed_list /proc/self/status; cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu/*quota_us || true"
    )
    output = await node.run(command, cpus="0", cpu_quota=77000)
    assert "Cpus_allowed_list:\t0\n" in output and "77000" in output
    with pytest.raises(InvalidArgument, match="Requested CPUs are not available"):
        await node.run("true", cpus="9000")
    with pytest.raises(InvalidArgument, match="also give a --memory"):
        await node.run("true", memory_swap_bytes=1 << 30)


async def test_steps_also_run_with_runc(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "choose_runtime", lambda *_: host.program("runc"))
    text = (
        "USER 7\nRUN --mount=type=secret,id=s,uid=7 --mount=target=/c cat /run/secrets/s >/dev/stdout && ! touch /c/x\n"
    )
    assert "sesame" in (await node.build(text, client=LocalClient({"": node.context}, {"s": b"sesame"}))).output
    assert await node.files() == {}
    with pytest.raises(InvalidArgument, match=r"the command is not in the image: .*nosuch"):
        await node.run('["nosuch"]')


async def test_a_step_gets_the_network_that_it_asks_for(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    own = Path("/proc/self/ns/net").readlink().name
    assert (await node.run("--network=none ls /sys/class/net")).split() == ["lo"]
    monkeypatch.setattr(devices, "underlay", lambda _: devices.Underlay(1400, False))
    assert (await node.run("ls /sys/class/net; cat /sys/class/net/eth0/mtu")).split() == ["eth0", "lo", "1400"]
    with pytest.raises(PermissionDenied, match="--network host"):
        await node.run("--network=host true")
    assert own in await node.run("--network=host readlink /proc/self/ns/net", network=HOST_NETWORK)


async def test_a_step_mounts_what_belongs_to_its_build_and_nothing_of_the_host(either: Node) -> None:
    (either.context / "link").symlink_to("/")
    text = """RUN ln -s / /link && touch /of-stage
FROM shell
RUN --mount=from=shell,source=/link,rw,target=/a --mount=source=link,rw,target=/b --mount=target=/ro \\
    --mount=type=cache,id=../../..,target=/c ls /a/of-stage /b/Dockerfile && [ -z "$(ls /c)" ] && \\
    touch /a/new /b/new && ! touch /ro/new
RUN --mount=from=shell,target=/a [ ! -e /a/new ]
"""
    assert "Read-only file system" in (await either.build(text)).output
    assert not (either.context / "new").exists()


@pytest.mark.essential
async def test_a_secret_reaches_the_step_and_nothing_else(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    secret = b"very-" + os.urandom(8).hex().encode()
    mounts = "--mount=type=secret,id=s,uid=7 --mount=type=secret,id=s,env=S --mount=type=secret,id=absent"
    check = '[ "$S" = "$(cat /run/secrets/s)" ] && [ ! -e /run/secrets/absent ] && echo length ${#S} >/dev/stdout'
    text = f"USER 7\nRUN {mounts} {check}\n"
    built = await node.build(text, client=LocalClient({"": node.context}, {"s": secret}))
    assert f"length {len(secret)}" in built.output
    with pytest.raises(InternalError) as failure:
        await node.run(f"{mounts} echo $S; false", client=LocalClient({"": node.context}, {"s": secret}))
    files = [path for path in node.directory.rglob("*") if path.is_file() and not path.is_symlink()]
    assert not [path for path in files if secret in path.read_bytes()]
    assert secret.decode() not in f"{built.messages} {caplog.text} {failure.value}"
    assert await node.files() == {}
    assert (await node.build(text, client=LocalClient({"": node.context}, {"s": b"other"}))).executed == []


async def test_a_step_gets_the_socket_of_an_ssh_agent(node: Node) -> None:
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(str(node.directory / "agent"))
        client = LocalClient({"": node.context}, agents={"default": node.directory / "agent"})
        assert "socket 600 7" in await node.run(
            "--mount=type=ssh,uid=7 stat -c '%F %a %u' $SSH_AUTH_SOCK", client=client
        )


async def test_cache_mounts_last_until_they_are_pruned(node: Node) -> None:
    async def count(number: int, **options: Any) -> int:
        step = f"--network=none --mount=type=cache,target=/c,uid=7 touch /c/{number} && ls /c"
        return len((await node.run(step, **options)).split())

    assert [await count(1), await count(2)] == [1, 2]
    node.restart()
    assert await count(3) == 3
    assert await count(4, no_cache=True) == 1
    assert len(await node.images.builder.prune(lambda record: record.type == "exec.cachemount")) == 1
    assert await count(5) == 1
    assert "busybox" in await node.run(
        "--mount=type=cache,from=first,source=/bin,target=/c ls /c", start=f"{SHELL}FROM shell AS first\nFROM shell\n"
    )


@pytest.mark.parametrize(
    ("sharing", "command"),
    [
        ("shared", "touch /c/$N; until [ -e /c/a -a -e /c/b ]; do sleep 0.02; done"),
        ("locked", "mkdir /c/mine && sleep 0.3 && rmdir /c/mine"),
        ("private", "mkdir /c/mine && touch /s/$N; until [ -e /s/a -a -e /s/b ]; do sleep 0.02; done; rmdir /c/mine"),
    ],
)
async def test_independent_stages_run_together_and_share_a_cache_as_they_ask(
    node: Node, sharing: str, command: str
) -> None:
    run = f"RUN --network=none --mount=type=cache,target=/c,sharing={sharing} --mount=type=cache,target=/s {command}"
    text = "".join(f"FROM shell AS {name}\nENV N={name}\n{run}\n" for name in "ab")
    async with asyncio.timeout(60):
        built = await node.build(f"{text}FROM a\nCOPY --from=b /bin/busybox /\n", output=BuildOptions.OUTPUT_NONE)
    assert len(built.executed) == 5 and built.output == ""


async def test_concurrent_builds_run_a_step_once(node: Node) -> None:
    node.write("RUN head -c9 /dev/urandom >/r\n")
    builds = await asyncio.gather(
        *(build_with(node.images, node.context, tags=[f"localhost/{name}"]) for name in "abc")
    )
    assert len({built.image_id for built in builds}) == 1
    assert sum(len(built.executed) for built in builds) == 3


async def test_two_daemons_give_their_builds_different_networks(tmp_path: Path) -> None:
    opened, together = list[str](), asyncio.Barrier(2)

    async def build(name: str) -> None:
        async with BuildNetworks(tmp_path / name / "builds").open(tmp_path / name) as namespace:
            opened.append(namespace.name)
            await together.wait()

    async with asyncio.TaskGroup() as group:
        for name in "ab":
            group.create_task(build(name))
    assert len(set(opened)) == 2


async def test_another_platform_needs_no_emulator_unless_a_step_runs(node: Node) -> None:
    (node.context / "foreign").write_bytes(b"\x7fELF" + bytes(60))
    start = "FROM scratch\nCOPY --chmod=755 foreign /\n"
    await node.build("", start, platform="linux/mips64")
    assert (await node.images.inspect(TAG)).architecture == "mips64"
    with pytest.raises(FailedPrecondition, match=r"Dockerfile:3: .*cannot run programs for linux/mips64"):
        await node.build('RUN ["/foreign"]\n', start, platform="linux/mips64")


# -------------------------------------------------------------------------------------------------------------- faults


async def test_a_cancelled_build_leaves_nothing(node: Node) -> None:
    """The step writes more than the client reads."""
    node.write(
        "RUN --mount=type=cache,target=/c --mount=from=shell0,target=/s sleep 98764 & yes started\n",
        f"{SHELL}FROM shell AS shell0\nFROM shell\n",
    )

    async def cancel() -> bool:
        await asyncio.sleep(0.2)
        return True

    await until_output(node, "started", cancel)
    assert node.leftovers() == [] and not [line for line in command_lines() if line.startswith("sleep 98764")]
    assert not any(record.in_use for record in await node.images.builder.records())


async def test_a_build_can_be_cancelled_at_any_time(node: Node) -> None:
    rng = random.Random(1)
    for _ in range(12):
        building = asyncio.create_task(node.build("RUN --mount=type=cache,target=/c true\n", no_cache=True))
        await asyncio.sleep(rng.random() * 0.5)
        building.cancel()
        await asyncio.wait({building})
        assert building.cancelled() or building.result()
        assert node.leftovers() == []
    await node.build("RUN touch /f\n")
    assert list(await node.files()) == ["f"]


async def test_a_failed_step_cancels_the_others(node: Node) -> None:
    node.write("FROM shell AS slow\nRUN sleep 999\nFROM shell\nRUN sleep 0.3; false\nCOPY --from=slow /bin /x\n")
    states = []
    with pytest.raises(InternalError, match="Dockerfile:7: "):
        async for message in node.images.builder.build(options_for(node.context), LocalClient({"": node.context})):
            states.append(message.step.state)
    assert states[-2:] == [StepProgress.STATE_FAILED, StepProgress.STATE_CANCELLED]


async def test_a_daemon_removes_the_builds_of_the_one_before_it(node: Node) -> None:
    node.write("RUN --mount=type=cache,target=/c touch /half; exec sleep 98765\n")
    program = f"""
import asyncio
from pathlib import Path
from agent.images.store import BuildahImages
from tests.support.building import build_with
base = Path({json.dumps(str(node.directory))})
images = BuildahImages(base / "state", base / "run", base / "tls", cgroup_parent="{node.cgroup}")
asyncio.run(build_with(images, base / "context"))
"""

    def step() -> bool:
        return any(line.startswith("sleep 98765") for line in command_lines())

    daemon = subprocess.Popen([sys.executable, "-c", program])  # noqa: ASYNC220
    try:
        await asyncio.to_thread(eventually, step)
    finally:
        daemon.kill()
        daemon.wait()
    assert step()
    await node.images.builder.recover()
    assert not step()
    await node.images.builder.tidy()
    await asyncio.to_thread(eventually, lambda: not node.leftovers())
    assert (await node.build("")).executed == [], "the finished steps are still cached"


async def test_a_step_that_fills_the_disk_is_stopped(node: Node) -> None:
    state = node.directory / "state"
    state.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=20m", "tmpfs", state], check=True)  # noqa: ASYNC221
    with pytest.raises(ResourceExhausted, match=r"Dockerfile:4: .*not enough space"):
        await node.build("RUN cat /dev/zero >/large; sleep 999\n")
    assert shutil.disk_usage(state).free > 10 << 20
    await node.build("RUN touch /small\n")


async def test_a_base_image_stays_until_the_build_has_ended(node: Node) -> None:
    await node.build("", tags=["localhost/shell"])
    node.write(
        "FROM localhost/shell\nRUN --mount=type=cache,target=/c echo waiting; until [ -e /c/go ]; do sleep .1; done\nRUN ls\n",
        "",
    )

    async def remove_everything() -> None:
        assert (await node.images.prune(every=True)).images == ()
        with pytest.raises(InUse, match="in use by a build"):
            await node.images.remove("localhost/shell", force=False)
        await node.images.remove("localhost/shell", force=True)
        (mount,) = [record for record in await node.images.builder.records() if record.in_use]
        (node.directory / "state/build-cache" / mount.id / "files/go").touch()

    await until_output(node, "waiting", remove_everything, tags=[TAG])
    assert [image.names for image in await node.images.images(nameless=True)] == [(TAG,)]
    assert len((await node.images.storage.open())[0].records()) == 1
    assert await node.files() == {}


async def test_the_cache_is_counted_pruned_and_evicted(node: Node) -> None:
    text = "RUN --mount=type=cache,target=/c head -c 500000 /dev/zero >/c/f\nFROM scratch\nCOPY --from=shell /bin/busybox /\n"
    await node.build(text)
    _, usage = await node.images.disk_usage()
    assert usage.total == 5 and usage.reclaimable_bytes == usage.size_bytes > 500_000
    assert len((await node.images.prune(every=False, allowed=lambda used_at, _: used_at < 1000)).cache) == 0
    assert len((await node.images.prune(every=False)).cache) == 1, "the steps of the stored image stay"
    evicted = await node.images.evict(lambda: False)
    assert len(evicted.cache) == 4 and evicted.images == ()
    assert list((node.directory / "state/build-cache").iterdir()) == []


async def test_the_cache_shrinks_to_its_limit_after_a_build(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(builder, "TIDY_DELAY", 0)
    node.restart(build_cache_bytes=150_000)
    for number in range(3):
        (node.context / "f").write_bytes(bytes([number]) * 100_000)
        await node.build("FROM scratch\nCOPY f /\n", "", output=BuildOptions.OUTPUT_NONE)
    directory = node.directory / "state/build-cache"
    await asyncio.to_thread(eventually, lambda: [(one / "synced").exists() for one in directory.iterdir()] == [True])
    assert [path.read_bytes()[0] for path in directory.glob("*/files/f")] == [2]


async def test_images_that_lost_their_tag_do_not_pile_up(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "KEPT_SUPERSEDED", 1)
    untagged = (await node.build("FROM scratch\nLABEL n=untagged\n", "", tags=[])).image_id
    ids = []
    for number in range(4):
        ids.append((await node.build(f"FROM scratch\nLABEL n={number}\n", "")).image_id)
        if number == 0:
            await node.images.mount("user", await node.images.ensure(TAG))
    await node.images.builder.tidy()
    layers, _ = await node.images.storage.open()
    assert {f"sha256:{record.id}" for record in layers.records()} == {untagged, ids[0], ids[2], ids[3]}
    await node.images.discard("user")


async def test_an_image_that_lost_its_tag_is_still_an_image(node: Node) -> None:
    used = (await node.build("FROM scratch\nLABEL n=1\n", "")).image_id
    await node.images.mount("user", await node.images.ensure(TAG))
    unused, tagged = [(await node.build(f"FROM scratch\nLABEL n={number}\n", "")).image_id for number in (2, 3)]
    images, cache = await node.images.disk_usage()
    assert (images.total, images.active, cache.total) == (3, 1, 0)
    assert {image.id for image in await node.images.images()} == {used, tagged}
    assert sorted(image.id for image in await node.images.images(nameless=True)) == sorted([used, unused, tagged])
    await node.images.discard("user")


async def test_an_image_that_survives_pruning_is_rebuilt_from_the_cache(node: Node) -> None:
    text = "RUN head -c 9 /dev/urandom >/f\nFROM scratch\nCOPY --from=shell /f /\n"
    first = await node.build(text)
    await node.images.prune(every=False)
    again = await node.build(text)
    assert (again.executed, again.image_id) == ([], first.image_id)
    await node.images.prune(every=True)
    assert await node.images.builder.records() == []


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        (
            "RUN --mount=source=nope.txt,target=/n true",
            r'"/nope.txt": not found in the build context; .*\.dockerignore',
        ),
        ("COPY ../py/app.py .", r"not found in the build context, which `\.\.` cannot leave"),
        ("COPY --from=shlel /bin /x", r"Dockerfile:5: no such image; did you mean shell\?"),
    ],
)
async def test_a_missing_source_gets_a_hint(
    node: Node, monkeypatch: pytest.MonkeyPatch, line: str, sentence: str
) -> None:
    def pull(*_: str, team: str) -> None:
        raise NotFound("no such image")

    monkeypatch.setattr(node.images, "pull", pull)
    with pytest.raises(NotFound, match=sentence):
        await node.build(f"FROM scratch\n{line}\n")


async def test_the_digest_of_the_inputs_does_not_depend_on_the_cache(node: Node) -> None:
    stages = "COPY a /\nRUN --network=none cat /proc/sys/kernel/random/uuid >/b\nFROM scratch\nCOPY --from=shell /b /\n"

    async def inputs(content: str, text: str = stages, **options: Any) -> str:
        (node.context / "a").write_text(content)
        return (await node.build(text, **options)).messages[-1].result.inputs

    first = await inputs("1")
    assert not await inputs("1", no_cache=True)
    assert await inputs("1") == first, "although the cache now has other results"
    assert len({first, await inputs("22"), await inputs("1", f"{stages}ENV A=1\n")}) == 3


async def test_the_recipe_depends_on_the_files_that_are_read_and_not_on_the_base(node: Node) -> None:
    async def recipe(**files: str) -> str:
        for name, content in files.items():
            (node.context / name).write_text(content)
        text = "COPY a /\nRUN --network=none --mount=source=b,target=/b true\n"
        return (await node.build(text, "FROM localhost/base\n")).messages[-1].result.recipe

    await node.build("", tags=["localhost/base"])
    first = await recipe(a="1", b="1")
    await node.build("ENV VERSION=2\nWORKDIR /new\n", tags=["localhost/base"])
    assert await recipe(a="1", b="1", other="1") == first
    assert len({first, await recipe(a="22"), await recipe(b="22")}) == 3
    fetching = "RUN --network=none head -c 16 /dev/urandom >/new\n"
    assert len({(await node.build(fetching, no_cache=True)).messages[-1].result.recipe for _ in range(2)}) == 2


def copies(node: Node, name: str) -> list[str]:
    """The parts of the state directory that hold a file with this name."""
    state = node.directory / "state"
    return sorted(Path(place).relative_to(state).parts[0] for place, _, files in os.walk(state) if name in files)


async def test_the_cache_and_the_image_share_a_layer_and_each_outlives_the_other(node: Node) -> None:
    text = "WORKDIR /bin\nWORKDIR /bin\nRUN --network=none head -c 900000 /dev/urandom >/large\n"  # two equal layers
    first = await node.build(text)
    files = await node.files()
    assert copies(node, "large") == ["images"]
    assert (await node.images.disk_usage())[1].size_bytes == 0

    node.restart()
    await node.images.remove(TAG, force=False)
    assert copies(node, "large") == ["build-cache"]
    assert (await node.images.disk_usage())[1].size_bytes > 900_000
    again = await node.build(text)
    assert (again.executed, again.image_id, copies(node, "large")) == ([], first.image_id, ["images"])

    await node.run("--network=none echo text >/unshared")
    assert len(await node.images.builder.prune(lambda _: True, keep_bytes=1)) == 1, "the others would free nothing"
    await node.images.builder.prune(lambda _: True)
    assert await node.files() == files
    await node.images.remove(TAG, force=False)
    assert copies(node, "large") == []


async def test_a_build_continues_if_the_image_with_its_cached_steps_is_removed(node: Node) -> None:
    await node.build("RUN echo kept >/f\n")
    waiting = "RUN --mount=type=cache,target=/c echo waiting; until [ -e /c/go ]; do sleep .1; done; cp /f /g\n"
    node.write(f"RUN echo kept >/f\n{waiting}RUN cp /g /h\n")

    async def remove() -> None:
        await node.images.remove(TAG, force=False)
        (mount,) = [record for record in await node.images.builder.records() if record.type == "exec.cachemount"]
        (node.directory / "state/build-cache" / mount.id / "files/go").touch()

    await until_output(node, "waiting", remove, tags=[TAG])
    assert (await node.files())["h"][2] == b"kept\n"


async def test_a_step_runs_again_if_a_power_cut_damaged_its_layer(node: Node) -> None:
    (node.context / "f").write_text("whole")
    await node.build("FROM scratch\nCOPY f /\n", "")
    (node.directory / "state/images/swarm-synced").unlink()
    next(node.directory.glob("state/images/overlay/*/diff/f")).write_text("")
    node.restart()
    await node.build("FROM scratch\nCOPY f /\n", "")
    assert (await node.files())["f"][2] == b"whole"


async def test_buildah_reads_a_built_image_and_unpacks_the_same_files(node: Node, base: Path) -> None:
    (odd := node.context / "odd").mkdir()
    for size, name in enumerate(["empty", 'é "\\\n', "n" * 200, os.fsdecode(b"\xff"), "able"]):
        (odd / name).write_bytes(random.Random(size).randbytes(size * 400_001))
    capability = bytes.fromhex("01000002" + "80" + "00" * 15)
    os.setxattr(odd / "able", "security.capability", capability)
    first = "mkdir -p /d/old; touch /gone; ln /odd/able /hard; ln -s a//b /soft; mkfifo /pipe; chown 3000000 /pipe"
    await node.build(f"COPY odd /odd\nRUN {first}\nRUN rm -r /d /gone; mkdir -p /d/new\n")
    await node.images.storage.buildah.run("overlay", ["push", TAG, f"oci-archive:{base}/image.tar:{TAG}"], TAG)
    (base / "other").mkdir()
    other = Node(base / "other")
    await other.images.load(base / "image.tar")
    assert await other.files() == await node.files()
    unpacked = other.directory.glob("state/images/overlay/*/diff/odd/able")
    assert {os.getxattr(path, "security.capability") for path in unpacked} == {capability}
