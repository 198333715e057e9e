"""The rows of services, stacks and nodes, and of short and long lists."""

from collections.abc import Iterator
from functools import partial

from tests.bench.everyday.inputs import BASE, Inputs
from tests.bench.everyday.rows import (
    FEW,
    ONCE,
    SERVICE,
    Figure,
    Make,
    Prepare,
    Row,
    Run,
    Step,
    Turn,
    objects,
    running,
    wait_for,
)

_SERVICES = "service ls -q"


def services(inputs: Inputs) -> Iterator[Step]:
    for count, rounds in ((1, FEW), (inputs.sized(10), ONCE)):
        name = f"of{count}-$n"
        row = partial(Row, about=f"{count} tasks" if count > 1 else "1 task", rounds=rounds, shown_by=_SERVICES)
        settings = f"--replicas {count} --container-label old --update-parallelism 0 --rollback-parallelism 0"
        yield row(f"{SERVICE} --name {name} {settings} {BASE}", until=running(count, name))
        yield row(f"service update -d --container-label-add new {name}", until=running(count, name, "new"))
        yield row(f"service rollback -d {name}", until=partial(_is_rolled_back, count, name))
        yield row(f"service scale -d {name}={2 * count}", until=running(2 * count, name))
        yield row(f"service rm {name}", until=running(0, name))


def _is_rolled_back(count: int, name: str, turn: Turn) -> bool:
    return running(0, name, "new")(turn) and running(count, name)(turn)


def stacks(inputs: Inputs) -> Iterator[Step]:
    for count, rounds in ((2, FEW), (inputs.sized(20), ONCE)):
        name, about = f"of{count}-{rounds}-$n", f"{count} services"
        deploy = f"stack deploy --detach=true -c $in/stack.yaml {name}"
        yield Make(partial(inputs.write_stack, "stack.yaml", [{}] * count))
        yield Row(deploy, about, rounds, until=running(count, name), shown_by=_SERVICES)
        yield Row(deploy, f"unchanged, {about}", rounds, shown_by=f"stack ps -q {name}")
        yield Row(f"stack rm {name}", about, rounds, until=running(0, name), shown_by=_SERVICES)
    yield Row("stack config -c $in/stack.yaml", read=lambda output: output.count("image:"))


def cluster(inputs: Inputs) -> Iterator[Step]:
    yield Make(lambda: (inputs.directory / "content").write_text("content"))
    for kind in ("secret", "config"):
        yield Row(f"{kind} create {kind}$n $in/content", shown_by=f"{kind} ls -q")
        yield Row(f"{kind} inspect {kind}$n", read=objects)
        yield Row(f"{kind} ls")
        yield Row(f"{kind} rm {kind}$n", shown_by=f"{kind} ls -q")
    yield Row("network create -d overlay net-$n", "an overlay", shown_by=_overlays)
    yield Row("network rm net-$n", "an overlay", shown_by=_overlays)
    yield Row("node ls")
    yield Row("node inspect self", read=objects)
    yield Row("node update --label-add round=$n $node", shown_by="node inspect -f {{.Spec.Labels}} self", read=str)
    yield Row("swarm join-token -q worker")
    limit = "info -f {{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}}"
    yield Row("swarm update --task-history-limit 1$n", shown_by=limit, read=str)
    yield Row("swarm ca", read=lambda output: output.count("BEGIN CERTIFICATE"))


def _overlays(turn: Turn) -> int:
    """Docker's filter by name misses overlays, and the two products have other built-in networks."""
    return turn.docker("network ls --format {{.Name}}").count("net-")


def short_lists(inputs: Inputs) -> Iterator[Step]:
    return _lists(inputs, count=10, aim_of_deploy=1)


def long_lists(inputs: Inputs) -> Iterator[Step]:
    return _lists(inputs, count=inputs.sized(300), aim_of_deploy=2)


def _lists(inputs: Inputs, *, count: int, aim_of_deploy: float) -> Iterator[Step]:
    """`count` images and services, and two thirds as many containers. On each node, a tenth of the services have a task."""
    on_node, containers = max(1, count // 10), max(2, count * 2 // 3)
    images = [f"tiny{number}:1" for number in range(count)]
    standalone = " ".join(f"c{number}" for number in range(containers - on_node))
    placed = [{"deploy": {"placement": {"constraints": [f"node.role=={role}"]}}} for role in ("manager", "worker")]
    stack = placed * on_node + [{"deploy": {"replicas": 0}}] * (count - 2 * on_node)
    deploy = "stack deploy --detach=true -c $in/stack.yaml listed"
    of_images, of_containers, of_services = f"{count} images", f"{containers} containers", f"{count} services"

    yield Make(partial(inputs.write_tiny_images, "tiny.tar", images))
    yield Row("image load -i $in/tiny.tar", f"{count} tiny images", ONCE, shown_by="image ls -q")
    yield Make(partial(inputs.write_stack, "stack.yaml", stack, "10.77.0.0/20"))
    yield Prepare(deploy)
    yield Prepare(f"create --name c$n {BASE}", containers - on_node)
    yield wait_for(running(2 * on_node, "listed"))
    yield Row("image ls", of_images)
    yield Row("ps -a", of_containers, read=lambda output: output.count("Created"))  # `swarmctl` lists no tasks
    yield Row(f"inspect {standalone}", f"{containers - on_node} containers", read=objects)
    yield Row("system df --format {{.TotalCount}}", f"{of_containers}, {of_images}", read=str, has_counterpart=False)
    yield Row("stats --no-stream", f"{on_node} running", ONCE)
    yield Row("service ls", of_services)
    yield Row("service ps listed_s0", f"1 task among {of_services}")
    yield Row(
        f"service inspect {' '.join(f'listed_s{number}' for number in range(count))}", of_services, FEW, read=objects
    )
    yield Row("stack ls", of_services)
    yield Row("stack services listed", of_services)
    yield Row("stack ps listed", f"{2 * on_node} tasks")
    yield Row("node ps self", f"{on_node} of {2 * on_node} tasks")
    yield Figure(f"CPU time of an idle second, {of_services}", _idle_second, ONCE)
    yield Row(deploy, f"unchanged, {of_services}", FEW, aim=aim_of_deploy, shown_by=_SERVICES, has_counterpart=False)
    yield Row(f"image rm {' '.join(images)}", f"{count} tiny images", ONCE, shown_by="image ls -q")
    yield Row(f"rm {standalone}", f"{containers - on_node} containers", ONCE)


def _idle_second(turn: Turn) -> Run:
    cpu = turn.side.measure_idle_share()
    return Run(cpu, cpu, None)
