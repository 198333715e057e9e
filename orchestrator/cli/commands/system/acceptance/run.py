"""Runs the checks in their order. A check runs only if those that it needs have passed."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from swarm.basics.errors import SwarmError
from swarm.v1.control_pb2 import GetRequest
from swarm.v1.system_pb2 import DiagnoseResponse
from swarm.v1.types_pb2 import NODE_STATE_READY, Node

from orchestrator.cli.commands.system.acceptance import hosts, overlay, serving, volumes
from orchestrator.cli.commands.system.acceptance.plan import CheckPlan, Options, obstacle, sample
from orchestrator.cli.commands.system.acceptance.results import Check, CheckOutcome, CheckResult, completed
from orchestrator.cli.commands.system.acceptance.trial import LIFETIME, Trial
from orchestrator.cli.images.publishing import cluster_of
from orchestrator.client import contexts, ssh
from orchestrator.client.objects import get_node, get_object, list_nodes
from orchestrator.client.session import Session
from orchestrator.wording.words import about

type Say = Callable[[str], None]


class CheckReport(NamedTuple):
    results: list[CheckResult]
    notes: list[str]


def make_plan(client: Session, references: Sequence[str], options: Options, context_name: str) -> CheckPlan:
    """Plans the checks, and changes nothing. Raises SwarmError."""
    managers = client.control()
    cluster = cluster_of(managers)
    if options.backups:
        get_object(managers, "secret", options.backups.secret)
    nodes = list_nodes(managers)
    named = {get_node(managers, reference).id for reference in references}
    chosen = [node for node in nodes if node.id in named] if named else sample(nodes, cluster)
    known = contexts.read(context_name).nodes
    ssh_hosts = {node.id: ssh.parse(f"ssh://{known[node.id]}").hostname() for node in chosen if node.id in known}
    return CheckPlan(options, nodes, chosen, cluster, ssh_hosts)


def run_checks(client: Session, plan: CheckPlan, diagnosis: DiagnoseResponse, say: Say) -> CheckReport:
    """Runs the planned checks. `say` gets the progress."""
    trial = Trial(client.async_managers(), plan)
    trial.results += _of_hosts(diagnosis)
    asyncio.run(_run(trial, say))
    notes = list(plan.omissions())
    if any(each.check == Check.BACKUP for each in trial.results):
        notes.append(f"If the backup target has volumes/{trial.name}_{volumes.BACKED_UP}, delete it; restic cannot.")
    return CheckReport(completed(trial.results, plan.checks()), notes)


def _of_hosts(diagnosis: DiagnoseResponse) -> Iterator[CheckResult]:
    problems = [each for each in diagnosis.findings if not each.note]
    for each in problems:
        yield CheckResult(Check.HOST, each.name, CheckOutcome.FAILED, each.problem, each.advice)
    for name in set(diagnosis.nodes) - {each.name for each in problems}:
        yield CheckResult(Check.HOST, name, CheckOutcome.PASSED)


async def _run(trial: Trial, say: Say) -> None:
    async def clean_up() -> None:
        await trial.expire()
        await trial.until(trial.removed, 2)

    try:
        await trial.reserve()
    except SwarmError as error:
        problem = f"the managers did not take the test stack: {error}"
        for node in trial.plan.nodes:
            trial.results.append(CheckResult(Check.START, trial.plan.label(node), CheckOutcome.NOT_CHECKED, problem))
    else:
        try:
            await _check_all(trial, say)
        except BaseException:  # also Ctrl-C
            with suppress(SwarmError):
                await trial.expire()
            raise
        say("Cleaning up…")
        advice = f"the managers remove it within {about(LIFETIME * trial.timeout)}, or when all its nodes respond again"
        await trial.check(Check.CLEAN_UP, None, clean_up(), advice)
    finally:
        await trial.managers.close()


async def _check_all(trial: Trial, say: Say) -> None:
    plan, options = trial.plan, trial.plan.options
    say(f"Running containers in the stack {trial.name}…")
    started = await asyncio.gather(*(hosts.check_node(trial, node) for node in plan.nodes))
    say("Sending traffic between them…")
    probes = await overlay.check_overlay(trial, [probe for probe in started if probe])
    # The rest runs on the healthiest nodes, so that one fault does not fail everything.
    failures = [each.node for each in trial.results if each.outcome == CheckOutcome.FAILED]
    nodes = await _still_usable(trial, [probe.node for probe in probes])
    nodes.sort(key=lambda node: failures.count(plan.label(node)))
    say("Trying ports, routes, an update and volumes…")
    checks: list[Awaitable[object]] = []
    if nodes:
        checks.append(serving.TrialSite(trial, nodes[0]).check())
    if len(nodes) > 1:
        checks.append(volumes.check_copy_and_move(trial, nodes[0], nodes[1]))
    if nodes and options.backups:
        steps = volumes.Data(trial, volumes.BACKED_UP, nodes[0]).back_up_and_restore(options.backups)
        checks.append(trial.check(Check.BACKUP, None, steps, "check --backup-to, and the keys in --backup-secret"))
    for node in plan.nodes:
        if options.image and node.status.state == NODE_STATE_READY:
            advice = "check the image's name, `swarmctl login`, and the host's DNS and outgoing firewall"
            checks.append(trial.check(Check.PULL, node, hosts.pull(trial, node), advice))
    await asyncio.gather(*checks)
    nodes = await _still_usable(trial, nodes)
    if nodes and options.domain:
        say("Ordering a certificate…")
        advice = "point the domain to the proxy nodes, and open their TCP port 80"
        await trial.check(Check.CERTIFICATE, None, serving.order_certificate(trial), advice)


async def _still_usable(trial: Trial, nodes: Sequence[Node]) -> list[Node]:
    """Reports the nodes that went down or became unfit during the run, because that explains other failures."""

    async def look(node: Node) -> None:
        if problem := obstacle((await trial.call(lambda stub: stub.GetNode, GetRequest(reference=node.id))).node):
            raise problem

    return [node for node in nodes if await trial.check(Check.HOST, node, look(node), "see `swarmctl status`")]
