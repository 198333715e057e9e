"""The rows of standalone containers, their files and logs, and of a host's volumes and bridges."""

import time
from collections.abc import Iterator
from functools import partial

from tests.bench.everyday.inputs import BASE, FILE_BYTES, Inputs
from tests.bench.everyday.rows import (
    FEW,
    MANY,
    ONCE,
    RUN,
    SERVICE,
    Figure,
    Make,
    Prepare,
    Row,
    Run,
    Step,
    Turn,
    lines,
    objects,
    running,
    timed,
    wait_for,
)

HEALTH_SECONDS = 4


def lifecycle(inputs: Inputs) -> Iterator[Step]:
    def changing(command: str, field: str = ".State.Status") -> Row:
        return Row(command, shown_by=f"inspect -f {{{{{field}}}}} c$n", read=str)

    yield Row(f"run --rm {BASE} cat /name", read=str)
    yield changing(f"create --name c$n --stop-signal KILL -p 810$n:80 {BASE}")
    yield changing("start c$n")
    yield Row("port c$n 80", read=lambda output: output.split()[0])
    yield Row("top c$n")
    yield changing("pause c$n")
    yield changing("unpause c$n")
    yield changing("update --pids-limit 50 c$n", ".HostConfig.PidsLimit")
    yield changing("restart c$n")
    yield Row("events --since 1h --until 0s --filter container=c0 --filter event=pause", has_counterpart=False)
    yield changing("stop c$n")
    yield Row("wait c$n", read=str)
    yield Prepare("start c$n", MANY)
    yield changing("kill c$n")
    yield Row("rename c$n renamed$n", shown_by="ps -aq -f name=renamed")
    yield Row("rm renamed$n", shown_by="ps -aq")
    yield Prepare(f"create -i --name reader$n {BASE} sh -c 'cat; cat /name'", MANY)
    yield Row("attach reader$n", "until the end of its input", before="start reader$n", read=str)


def execs(inputs: Inputs) -> Iterator[Step]:
    yield Prepare(f"{RUN} --name one {BASE}")
    yield Row("exec one cat /name", read=str)
    yield Row("exec one cat /name", f"{inputs.sized(20)} at once", FEW, at_once=inputs.sized(20), read=str)


def files(inputs: Inputs) -> Iterator[Step]:
    for count, rounds in ((1, MANY), (inputs.sized(2_500), FEW)):
        about, name = f"{count:,} × {FILE_BYTES // 1000} kB", f"of{count}-$n"
        yield Make(partial(inputs.write_tree, f"tree{count}", count))
        yield Prepare(f"{RUN} --network none --name {name} {BASE}", rounds)
        found = f"exec {name} find /tree -type f"
        yield Row(f"cp $in/tree{count} {name}:/tree", f"into a container, {about}", rounds, shown_by=found)
        yield Row(f"cp {name}:/tree $out/{name}", f"out of it, {about}", rounds, shown_by=partial(_copied, name))
        yield Row(f"diff {name}", about, rounds, read=lambda output: output.count(" /tree"))
        committed = f"run --rm --pull never --network none {name}:1 find /tree -type f"
        yield Row(f"commit {name} {name}:1", about, rounds, shown_by=committed)
        yield Prepare(f"run --rm --pull never --network none -v {name}:/tree {name}:1 true", rounds)
        yield Row(f"volume rm {name}", about, rounds, shown_by="volume ls -q")
    megabytes, size = inputs.sized(100), "exec of1-0 busybox stat -c %s /large"
    yield Make(lambda: (inputs.directory / "large").write_bytes(b"0123456789" * 100_000 * megabytes))
    yield Row("cp $in/large of1-0:/large", f"into a container, {megabytes} MB", FEW, shown_by=size, read=str)
    yield Row("cp of1-0:/large $out/large", f"out of it, {megabytes} MB", FEW, shown_by=_size_of_copy)


def _size_of_copy(turn: Turn) -> int:
    copy = turn.side.directory / "large"
    size = copy.stat().st_size
    copy.unlink()
    return size


def _copied(name: str, turn: Turn) -> int:
    return sum(path.is_file() for path in (turn.side.directory / turn.fill(name)).rglob("*"))


def logs(inputs: Inputs) -> Iterator[Step]:
    for count, rounds in ((inputs.sized(10_000), FEW), (inputs.sized(500_000), ONCE)):
        about, name = f"{count:,} lines", f"lines{count}"
        writer = f"{RUN} --network none --name {name}-$n {BASE} seq {count}"
        last = f"logs --tail 1 {name}-$n"
        yield Row(writer, f"writing {about}", rounds, until=running(0, f"{name}-$n"), shown_by=last, read=str)
        yield Row(f"logs {name}-0", about, rounds)
        yield Row(f"logs -f {name}-0", f"`-f`, {about}", rounds)
        yield Row(f"logs --tail 100 {name}-0", f"`--tail 100` of {about}", read=str)
        yield Row(f"logs --since 2100-01-01T00:00:00Z {name}-0", f"`--since` after {about}", rounds)
        script = f"seq {count}; sleep 100000"
        yield Prepare(f"{SERVICE} --name {name} --constraint node.role==manager {BASE} sh -c '{script}'")
        yield wait_for(partial(_has_written, name, count))
        yield Row(f"service logs --raw {name}", about, rounds)


def _has_written(service: str, count: int, turn: Turn) -> bool:
    task = turn.docker(f"ps -q -f name={service}.1").strip()
    return bool(task) and turn.docker(f"logs --tail 1 {task}").strip() == str(count)


def health(inputs: Inputs) -> Iterator[Step]:
    count = inputs.sized(50)
    check = "--health-interval 2s --health-cmd 'echo >>/counted/checks' -v $out/counted:/counted"
    yield Prepare(lambda turn: (turn.side.directory / "counted").mkdir(exist_ok=True))
    yield Prepare(f"{RUN} --network none {check} {BASE}", count)
    yield wait_for(lambda turn: lines(turn.docker("ps -q -f health=healthy")) == count)
    yield Figure(f"CPU time of a health check, {count} containers", _one_check, ONCE)


def _one_check(turn: Turn) -> Run:
    counted = turn.side.directory / "counted/checks"
    before = counted.stat().st_size
    cpu = timed(turn, lambda: time.sleep(HEALTH_SECONDS)).cpu / (counted.stat().st_size - before)
    return Run(cpu, cpu, lines(turn.docker("ps -q -f health=healthy")))


def host(inputs: Inputs) -> Iterator[Step]:
    yield Row("version", read=bool)
    yield Row("info", read=bool)
    yield Row("plugin ls -q")
    yield Row("volume create v$n", shown_by="volume ls -q", has_counterpart=False)  # ours is for the whole swarm
    yield Row("volume inspect v$n", read=objects)
    yield Row("volume ls -q")
    bridges = "network ls -q -f name=net-"
    yield Row("network create -d bridge net-$n", "a bridge", shown_by=bridges)
    yield Row("network inspect net-$n", read=objects)
    yield Row(bridges)
    yield Prepare(f"{RUN} --name one {BASE}")
    attached = "inspect -f '{{len .NetworkSettings.Networks}}' one"
    yield Row("network connect net-$n one", shown_by=attached, read=str)
    yield Row("network disconnect net-$n one", shown_by=attached, read=str)
    yield Row("network rm net-$n", "a bridge", shown_by=bridges)
    yield Row("network prune -f", before="network create net-$n", shown_by=bridges, has_counterpart=False)
    yield Row("volume prune -af", before="volume create v$n", shown_by="volume ls -q")
    yield Row("container prune -f", before=f"create {BASE}", shown_by="ps -aq")
    yield Row("image prune -af", before="commit one unused:$n", shown_by="image ls -q")
    yield Row("system prune -f", before=f"create {BASE}", shown_by="ps -aq", has_counterpart=False)


def compose(inputs: Inputs) -> Iterator[Step]:
    for count, rounds in ((2, FEW), (inputs.sized(20), ONCE)):
        yield Make(partial(inputs.write_stack, "compose.yaml", [{}] * count))
        project = "-f $in/compose.yaml -p project$n"
        yield Row(f"compose {project} up -d", f"`up`, {count} services", rounds, shown_by="ps -q")
        yield Row(f"compose {project} down", f"`down`, {count} services", rounds, shown_by="ps -aq")
