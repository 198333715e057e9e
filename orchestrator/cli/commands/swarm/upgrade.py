"""`swarmctl swarm upgrade`: upgrades every host over ssh, takes them back, or lets the feature level rise."""

import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from swarm.rules.earlier_roles import FIRST_LEVEL
from swarm.rules.feature_levels import OLDEST, UPGRADE_LABEL
from swarm.specs.syntax import quantities
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import GetStatusRequest
from swarm.version import VERSION

from orchestrator.cli.commands.swarm.kept_rules import describe_kept_rules
from orchestrator.cli.flags.swarm_settings import edit_cluster
from orchestrator.cli.formatting import output
from orchestrator.cli.images.publishing import cluster_of
from orchestrator.cli.invocation import new_session, session
from orchestrator.cli.progress.hosts import HostProgress
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import contexts
from orchestrator.client.calls import listed
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.servers.hosts import install
from orchestrator.servers.package.choice import Packages
from orchestrator.servers.remote import Server, each, fail
from orchestrator.servers.upgrade import host, plan, settings, snapshots
from orchestrator.servers.upgrade.rollout import POLL_INTERVAL, Reached, Rollout, reach
from orchestrator.wording.objects import name_of

MAX_PARALLELISM = 100  # each host costs this machine two processes
START_POLLS = 20  # looks at `status`, a second apart
SshDestinations = Annotated[
    list[str] | None,
    typer.Option("--ssh", metavar="[USER@]HOST", help="How to reach one of the nodes; may be repeated"),
]


@dataclass
class UpgradeFlags:
    ssh: SshDestinations = None
    package: Annotated[
        list[Path] | None,
        typer.Option("--package", metavar="FILE", help="Install this package; repeat it for other processors"),
    ] = None
    parallelism: Annotated[
        str | None,
        typer.Option("--parallelism", metavar="N", help="Workers that restart at once (default 1; 0 means 100)"),
    ] = None
    wait_timeout: Annotated[
        str, typer.Option("--wait-timeout", metavar="DURATION", help="Time for each host to return (exit code 7)")
    ] = "5m"
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only check the hosts, and show the plan")] = False
    force: Annotated[
        bool,
        typer.Option("--force", help="Continue if the swarm has problems, and leave out hosts that ssh cannot reach"),
    ] = False
    rollback: Annotated[bool, typer.Option("--rollback", help="Take the hosts back to their earlier version")] = False
    finish: Annotated[
        bool, typer.Option("--finish", help="Let the feature level rise. Afterwards there is no rollback")
    ] = False


@takes(UpgradeFlags)
def upgrade(context: typer.Context, *, options: UpgradeFlags) -> None:
    """Upgrade every host to the version of this swarmctl, over ssh. Containers keep running.

    Features that need a higher feature level stay off, and --rollback goes back, until you run this command with --finish.
    """
    timeout = seconds_of(quantities.duration(options.wait_timeout, "--wait-timeout"))
    parallelism = quantities.count(options.parallelism or "1", "--parallelism", MAX_PARALLELISM) or MAX_PARALLELISM
    if options.finish and (options.rollback or options.package or options.ssh or options.parallelism or options.force):
        raise InvalidArgument("--finish changes no host, so it goes only with --dry-run and --wait-timeout")
    if options.rollback and options.package:
        raise InvalidArgument("--rollback uses the version that each host has kept; leave out --package")
    packages = Packages(options.package or ())
    target: Target = context.find_root().obj
    if not session(context).may_change():
        raise PermissionDenied("a viewer cannot upgrade the swarm; use an administrator's certificate")
    managers = ManagerCalls(context)
    swarm = managers.read()
    if options.finish:
        _finish(managers, swarm, timeout, dry_run=options.dry_run)
        return
    if target.find().lab:
        _in_lab(managers, swarm, options)
        return
    if options.rollback:
        plan.check_may_roll_back(swarm)
    else:
        plan.check_levels(swarm)
    with reach(swarm, options.ssh or (), destinations(target, swarm), force=options.force) as reached:
        spare = [
            reached.servers[node.id].address for node in swarm.nodes if node.is_manager and node.id in reached.servers
        ]
        command = _Command(ManagerCalls(context, spare), swarm, reached, options, parallelism, timeout)
        if swarm.autolock:
            _warn_of_readable_snapshots(list(reached.servers.values()))
        if not options.dry_run:
            _remember(target, swarm, reached)
        if options.rollback:
            command.roll_back()
        else:
            command.upgrade(packages)


@dataclass(frozen=True)
class ManagerCalls:
    """The calls that an upgrade makes to the managers. Each call has its own session, because it may run on any thread."""

    context: typer.Context
    spare: Sequence[str] = ()  # ssh addresses of the managers, in case the context's own does not return

    def read(self) -> plan.ListedSwarm:
        with closing(new_session(self.context)) as client:
            cluster, pages = cluster_of(client.control()), list(listed(client.control(), lambda stub: stub.ListNodes))
        reachable = {member.node_id: member.reachable for member in pages[0].members}
        nodes = [
            plan.ListedNode(
                id=node.id,
                name=name_of(node),
                address=node.description.address,
                version=node.description.engine_version,
                level=node.description.feature_level,
                is_up=node.status.state == types.NODE_STATE_READY and reachable.get(node.id, True),
                is_manager=node.id in reachable,
                is_leader=node.id == pages[0].leader_id,
            )
            for page in pages
            for node in page.nodes
        ]
        unfinished = cluster.spec.labels.get(UPGRADE_LABEL, "")
        level = max(1, cluster.feature_level)
        return plan.ListedSwarm(cluster.id, nodes, level, unfinished, cluster.spec.autolock, cluster.ca.certificate_pem)

    def change(self, edit: Callable[[types.ClusterSpec], None]) -> None:
        errors = []
        for target in (self.context.find_root().obj, *(Target(host=address) for address in self.spare)):
            try:
                with closing(Session(target.find())) as client:
                    client.control().allow_old_swarm()  # for --finish and --rollback
                    edit_cluster(client.control(), edit)
                    return
            except (Unavailable, FailedPrecondition) as error:
                errors.append(error)
        raise errors[0]

    def problems(self) -> list[plan.Problem]:
        """The swarm's problems. If the managers have just restarted, it waits a little until they know the state."""
        for _ in range(START_POLLS):
            with closing(new_session(self.context)) as client:
                status = client.overview().call(lambda stub: stub.GetStatus, GetStatusRequest())
            if all(one.note or one.kind != "just-started" for one in status.findings):
                break
            time.sleep(1.0)
        return [
            plan.Problem(
                text=f"{one.type} {one.name} {one.problem}" if one.name else one.problem,
                kind=one.kind,
                node=one.name if one.type in ("node", "manager") else "",
            )
            for one in status.findings
            if not (one.note or one.from_metrics)
        ]

    def show_kept_rules(self, swarm: plan.ListedSwarm) -> None:
        """Prints what the migration records. A swarm that is too old for this version has no such list yet."""
        if OLDEST <= swarm.level < FIRST_LEVEL:
            with closing(new_session(self.context)) as client:
                for line in describe_kept_rules(client.control()):
                    output.line(line)

    def unlock_key(self) -> str:
        client = session(self.context).control()
        return client.call(lambda stub: stub.GetUnlockKey, control.GetUnlockKeyRequest()).unlock_key


@dataclass(frozen=True)
class _Command:
    managers: ManagerCalls
    swarm: plan.ListedSwarm
    reached: Reached
    options: UpgradeFlags
    parallelism: int
    timeout: float

    def upgrade(self, packages: Packages) -> None:
        swarm, servers, version = self.swarm, self.reached.servers, packages.exact_version()
        too_old = {node.name for node in swarm.nodes if node.is_too_old}
        problems = [one for one in self.managers.problems() if one.node not in too_old]
        planned = plan.plan_upgrade(
            swarm, self.reached.hosts, version, problems, parallelism=self.parallelism, force=self.options.force
        )
        targets, failures = each([servers[step.node.id] for step in planned.steps], host.target_of)
        for server, needed in targets.items():
            if lack := packages.lack(needed, packages.version):
                failures[server] = FailedPrecondition(lack)
        fail(failures, "nothing was changed, because these hosts cannot be upgraded:")
        if self.options.dry_run:
            packages.check(targets.values())
        self.managers.show_kept_rules(swarm)
        if not self._show(planned):
            return
        by_target = {}
        for needed in set(targets.values()):
            output.note(f"Preparing the package for {needed.architecture}…")
            by_target[needed] = packages.get(needed)
        if planned.holds_level and not swarm.unfinished:
            self._save_snapshot(packages.version)
        self._run(planned, version, lambda server, _: install(server, by_target[targets[server]]))
        output.line(f"{'Every host' if len(servers) == len(swarm.nodes) else 'Every other host'} runs {version}.")
        if planned.holds_level:
            output.line("If all is well, make it final:  swarmctl swarm upgrade --finish")
            output.line("Until then, this goes back:     swarmctl swarm upgrade --rollback")

    def roll_back(self) -> None:
        ids = {server: node_id for node_id, server in self.reached.servers.items()}
        found, failures = each(list(ids), lambda server: host.with_installed(server, self.reached.hosts[ids[server]]))
        fail(failures, "nothing was changed, because of these hosts:")
        hosts = {seen.node_id: seen for seen in found.values()}
        planned = plan.plan_rollback(self.swarm, hosts, parallelism=self.parallelism, force=self.options.force)
        if self._show(planned):
            self._run(planned, self.swarm.unfinished, lambda server, step: host.go_back(server, step.directory))
        if planned.failure:
            raise FailedPrecondition(f"the rollback cannot be completed, because {planned.failure}")
        if not self.options.dry_run:
            output.line(f"Rolled back the upgrade to {self.swarm.unfinished}.")

    def _show(self, planned: plan.UpgradePlan) -> bool:
        """Prints the plan. Returns whether to carry it out."""
        for number, batch in enumerate(planned.batches, start=1):
            for step in batch:
                node, server = step.node, self.reached.servers[step.node.id]
                role = "leader" if node.is_leader else "manager" if node.is_manager else "worker"
                running = min(self.reached.hosts[node.id].running, default=node.version)
                output.line(f"{number}. {node.name} ({role}, {server.name}): {running} → {step.version}")
        for note in planned.notes:
            output.line(note)
        if self.options.dry_run:
            is_done = not (planned.batches or planned.failure)
            output.line("No host needs a change." if is_done else "Dry run: nothing was changed.")
        return not self.options.dry_run

    def _save_snapshot(self, version: str) -> None:
        usable = (node for node in self.swarm.nodes if node.id in self.reached.hosts)
        node = next((node for node in usable if self.reached.hosts[node.id].manager), None)
        if node is None:
            raise Unavailable("no manager's host can save a snapshot; name one with --ssh")
        label, key = f"{version}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}", self._unlock_key()
        try:
            path = snapshots.save(self.reached.servers[node.id], label, key)
        except SwarmError as error:
            raise type(error)(f"nothing was changed, because {node.name} cannot save a snapshot: {error}") from error
        output.line(f"Saved a snapshot on {node.name}: {path}")
        if key:
            output.line("It is encrypted with the current unlock key.")

    def _unlock_key(self) -> str:
        return self.managers.unlock_key() if self.swarm.autolock else ""

    def _run(self, planned: plan.UpgradePlan, version: str, switch: Callable[[Server, plan.UpgradeStep], None]) -> None:
        key = self._unlock_key()
        with HostProgress(step.node.name for step in planned.steps) as progress:
            rollout = Rollout(
                self.managers, self.reached.servers, switch, progress.say, key, self.timeout, self.options.force
            )
            rollout.run(planned, version)


def _in_lab(managers: ManagerCalls, swarm: plan.ListedSwarm, options: UpgradeFlags) -> None:
    """Handles an upgrade of a lab: a dry run checks the levels, and any other run raises FailedPrecondition."""
    way = "run `swarmctl lab kill HOST` and `swarmctl lab start HOST` for one host at a time, which restarts its tasks"
    if options.rollback or not options.dry_run:
        raise FailedPrecondition(f"a lab has no ssh, and each host runs the swarmctl that started it; {way}")
    plan.check_levels(swarm)
    managers.show_kept_rules(swarm)
    output.line(f"Dry run: nothing was changed. To give a lab this version, {way}.")


def _warn_of_readable_snapshots(servers: Sequence[Server]) -> None:
    """Warns of unencrypted snapshots that earlier upgrades have left.

    Workers are searched too, because they may have been managers."""
    found, _ = each(servers, snapshots.readable)
    if files := "".join(f"  {server.name}: {path}\n" for server, paths in found.items() for path in paths):
        output.note(
            f"Warning: these snapshots of earlier upgrades are readable, despite autolock:\n{files}"
            "Remove them with `shred -u`, and run `swarmctl swarm unlock-key --rotate`."
        )


def _finish(managers: ManagerCalls, swarm: plan.ListedSwarm, timeout: float, *, dry_run: bool) -> None:
    plan.check_may_finish(swarm)
    level = max(swarm.level, min(node.level for node in swarm.nodes if node.is_manager))
    if dry_run:
        output.line(f"Dry run: the feature level is {swarm.level}, and would be {level}.")
        return
    finished = swarm.unfinished
    managers.change(settings.end)
    deadline = time.monotonic() + timeout
    while (swarm := managers.read()).level < level:
        if time.monotonic() > deadline:
            raise DeadlineExceeded(f"the feature level is still {swarm.level}; it rises when every manager answers")
        time.sleep(POLL_INTERVAL)
    output.line(f"Finished the upgrade to {finished}." if finished else "There is no upgrade to finish.")
    output.line(f"The swarm is at feature level {swarm.level}.")
    if others := sorted({node.version for node in swarm.nodes} - {VERSION, ""}):
        output.line(f"This client is {VERSION}; nodes run {', '.join(others)}.")


def destinations(target: Target, swarm: plan.ListedSwarm) -> dict[str, str]:
    """Where ssh reaches each node: what the context remembers, or else the context's user at the node's address."""
    known = contexts.read(target.context_name)
    first = (target.host or known.host).partition(",")[0]
    user = first.removeprefix("ssh://").rpartition("@")[0] if first.startswith("ssh://") else ""
    at = {node.id: f"[{node.address}]" if ":" in node.address else node.address for node in swarm.nodes}
    return {node_id: known.nodes.get(node_id) or (f"{user}@{ip}" if user else ip) for node_id, ip in at.items()}


def _remember(target: Target, swarm: plan.ListedSwarm, reached: Reached) -> None:
    if (name := target.context_name) != contexts.DEFAULT:
        known = contexts.read(name)
        nodes = {**known.nodes, **{node_id: server.name for node_id, server in reached.servers.items()}}
        contexts.write(name, known._replace(swarm=swarm.id, nodes=nodes))
