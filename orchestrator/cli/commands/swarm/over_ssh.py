"""`swarmctl swarm init --ssh` and `swarmctl node add`: check servers, install the package, and join them."""

import itertools
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, SwarmError
from swarm.basics.names import SOCKET_GROUP, VXLAN_PORT
from swarm.network.addresses import split_address
from swarm.specs.networking.firewall import parse_source
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.system_pb2 import DiagnoseRequest

from orchestrator.cli.commands.contexts import warn_of_overrides
from orchestrator.cli.commands.swarm.init_flags import Availability, DryRun, InitFlags, PackageFiles
from orchestrator.cli.commands.system.doctor import diagnose
from orchestrator.cli.flags.swarm_settings import ClusterFlags, DataPath, change_cluster, show_unlock_key
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.progress.hosts import HostProgress
from orchestrator.client import contexts
from orchestrator.client.calls import listed
from orchestrator.client.contexts import Context
from orchestrator.client.objects import list_nodes
from orchestrator.client.target import Target
from orchestrator.servers import hosts
from orchestrator.servers.package.choice import Packages
from orchestrator.servers.remote import Server, connected, each, fail
from orchestrator.servers.setup import ports, steps
from orchestrator.servers.setup.checks import JoinedSwarm, manager_warnings, network_warnings, warnings
from orchestrator.servers.setup.choices import choose_pool
from orchestrator.servers.setup.plan import SetupPlan, first_manager, plan
from orchestrator.servers.setup.probes import peers_of, probe
from orchestrator.servers.setup.wishes import MANAGER, WORKER, Wish, parse_wish
from orchestrator.validation.clusters import check_cluster_spec
from orchestrator.wording import words

REFUSED = "these hosts cannot take part, so no host was changed:"
UNFINISHED = "the setup is not complete; run the same command again to continue:"


def init(context: typer.Context, options: InitFlags) -> None:  # noqa: C901
    """Runs `swarm init --ssh`."""
    root = context.find_root()
    for name in ("host", "tls", "lab", "node", "named"):
        if (source := root.get_parameter_source(name)) and source.name == "COMMANDLINE":
            raise InvalidArgument("--ssh names the hosts; leave out --host, --tls, --context, --lab and --node")
    if options.force_new_cluster:
        raise InvalidArgument("--force-new-cluster is for one manager; run `swarmctl --host ssh://HOST swarm recover`")
    if options.name:
        contexts.check_name(options.name)
    check_cluster_spec(spec := options.spec())
    defaults = Wish("", "", options.advertise_addr, options.listen_addr, options.availability, options.data_path_addr)
    setup = Setup(options.ssh or (), defaults, options.package)
    if (first := first_manager(list(setup.wishes.values()))) is None:
        raise InvalidArgument("a swarm needs a manager; give one host role=manager, or no role")
    founder = next(server for server, wish in setup.wishes.items() if wish == first)
    root.obj = Target(host=founder.address)
    with setup.logged_in():
        swarm = JoinedSwarm(setup.packages.version, data_path_port=spec.data_path_port, encrypted=True, firewall=True)
        if founder not in setup.facts:
            fail(setup.refused, REFUSED)
        if setup.facts[founder].role == MANAGER:
            managers = session(context).control()
            swarm = read_swarm(managers)
            _check_unchangeable(spec, _cluster(managers).spec)
        swarm = replace(
            swarm,
            encrypted=swarm.encrypted if options.encrypted is None else options.encrypted,
            firewall=swarm.firewall if options.firewall is None else options.firewall,
        )
        name = _context_name(
            options.name, swarm.id, setup.facts[founder].hostname, {one.address for one in setup.facts}
        )
        setup.keep_workers(swarm, name)
        if not setup.decide(swarm, dry_run=options.dry_run):
            return
        if swarm.id:
            change_cluster(managers, options)
            setup.try_managers(managers, keep=spec.allow_from)
        setup.install()
        if not swarm.id:
            pools = options.default_addr_pool or setup.address_pools(founder)
            flags = replace(
                options, default_addr_pool=pools, firewall=swarm.firewall, encrypted=swarm.encrypted
            ).words()
            create = partial(steps.create, plan=setup.plans[founder], flags=flags)
            fail(setup.enter([founder], "Creating the swarm…", create), UNFINISHED)
            managers = session(context).control()
        if options.autolock:
            show_unlock_key(session(context))
        swarm_id = _cluster(managers).id
        if name not in contexts.names() or contexts.read(name).swarm not in ("", swarm_id):
            contexts.write(name, Context(host=founder.address, swarm=swarm_id))
        setup.join(managers, name, keep=spec.allow_from)
    contexts.use(name)
    _examine(context, [])
    output.line(f'The context "{name}" is in use: commands now go to this swarm.')
    output.line("Deploy to it with: swarmctl stack deploy -c compose.yaml NAME")
    warn_of_overrides()


def add(
    context: typer.Context,
    destinations: Annotated[
        list[str], typer.Argument(metavar="HOST…", help="[USER@]HOST[:PORT] for ssh, then settings: ann@d,role=worker")
    ],
    *,
    role: Annotated[
        str, typer.Option("--role", metavar="worker|manager", help="Default: an odd number of managers, up to three")
    ] = "",
    advertise_addr: Annotated[
        str, typer.Option("--advertise-addr", metavar="IP|INTERFACE", help="Default: in the network of the other nodes")
    ] = "",
    data_path_addr: DataPath = "",
    behind_nat: Annotated[
        bool, typer.Option("--behind-nat", help="Other nodes cannot reach these hosts; for an encrypted swarm")
    ] = False,
    outer_addr: Annotated[
        str, typer.Option("--outer-addr", metavar="IP", help="With --behind-nat: their router, which firewalls admit")
    ] = "",
    availability: Availability = "active",
    package: PackageFiles = None,
    dry_run: DryRun = False,
) -> None:
    """Add servers to the swarm over ssh: check them, install the package, and join them.

    A host may have its own role, advertise-addr, listen-addr, data-path-addr, behind-nat, outer-addr, probe and availability.
    Run the command again to continue after an interruption.

    Example: swarmctl node add ann@d ann@e,advertise-addr=eth1 --role worker"""
    defaults = Wish("", role, advertise_addr, "", availability, data_path_addr, str(behind_nat).lower(), outer_addr)
    setup = Setup(destinations, defaults, package)
    managers = session(context).control()
    swarm = read_swarm(managers)
    managers.call(
        lambda stub: stub.GetJoinTokens, control.GetJoinTokensRequest()
    )  # refuses users who may not add nodes
    with setup.logged_in():
        setup.keep_workers(swarm, context.find_root().obj.context_name)
        if not setup.decide(swarm, dry_run=dry_run):
            return
        setup.try_managers(managers)
        setup.install()
        setup.join(managers, context.find_root().obj.context_name)
    _examine(context, list(setup.nodes.values()))


class Setup:
    """One run over the hosts that the user named. Its methods are in the order of their calls."""

    def __init__(self, texts: Sequence[str], defaults: Wish, files: Sequence[Path] | None) -> None:
        wishes = [parse_wish(text, defaults) for text in texts]
        self.wishes = {Server(wish.destination): wish for wish in wishes}
        names = [server.name for server in self.wishes]
        if twice := next((name for name in names if names.count(name) > 1), None):
            raise InvalidArgument(f"{twice} is named twice; name each host once")
        self.packages = Packages(files or ())
        self.progress = HostProgress(names)
        self.facts: dict[Server, hosts.Facts] = {}
        self.refused: dict[Server, SwarmError] = {}
        self.plans: dict[Server, SetupPlan] = {}
        self.nodes: dict[Server, str] = {}  # the node ids of the members

    @contextmanager
    def logged_in(self) -> Iterator[None]:
        """Logs in to all hosts for the duration of the block, and reads their facts."""
        output.note(f"Checking {words.plural(len(self.wishes), 'host')}…")
        with connected(list(self.wishes)) as unreachable, self.progress:
            read = partial(steps.first_facts, say=output.note)
            self.facts, silent = each([one for one in self.wishes if one not in unreachable], read)
            self.refused = unreachable | silent
            yield

    def keep_workers(self, swarm: JoinedSwarm, context_name: str) -> None:
        """Gives the hosts of known workers that role again.

        A worker's host must not get the managers' token by reporting that it is new, unless the user names that role."""
        known = contexts.read(context_name).nodes if context_name in contexts.names() else {}
        workers = {destination for node_id, destination in known.items() if swarm.role_of(node_id) == WORKER}
        for server, wish in self.wishes.items():
            if server.name in workers and not wish.role:
                self.wishes[server] = wish._replace(role=WORKER)

    def decide(self, swarm: JoinedSwarm, *, dry_run: bool) -> bool:  # noqa: C901
        """Shows the plan, and returns whether to carry it out. Raises SwarmError if a host cannot take part."""
        if not self.refused:
            for line in ports.listing(swarm):
                output.note(line)
        found = {self.wishes[server]: facts for server, facts in self.facts.items()}
        plans, reasons = plan(found, swarm, partial(self._probe, swarm))
        for server, facts in self.facts.items():
            one = plans.get(self.wishes[server])
            if one is None:
                self.refused[server] = FailedPrecondition(reasons[self.wishes[server]])
            elif one.installs and (lack := self.packages.lack(facts.target, swarm.version)):
                self.refused[server] = FailedPrecondition(lack)
            else:
                self.plans[server] = one
        fail({server: self.refused[server] for server in self.wishes if server in self.refused}, REFUSED)
        self.nodes = {server: facts.node_id for server, facts in self.facts.items() if facts.node_id}
        rows = [
            (
                server.name,
                one.facts.hostname,
                "behind NAT" if one.wish.behind_nat else one.address,
                one.role,
                _work(one),
            )
            for server, one in self.plans.items()
        ]
        output.table(("HOST", "HOSTNAME", "ADDRESS", "ROLE", "TO DO"), rows, whole=True)
        sys.stdout.flush()  # before the progress, also in a pipe
        for server, one in self.plans.items():
            if not one.joins:
                continue
            notes = [*warnings(one.facts), *network_warnings(one.facts, one.wish, one.address, swarm)]
            if one.role == MANAGER:
                notes += manager_warnings(one.facts, one.address)
            for warning in notes:
                output.note(f"Warning: {server.name}: {warning}")
        self._try_ports(swarm)
        if dry_run:
            self.packages.check(one.facts.target for one in self.plans.values() if one.installs)
            output.line("This was a dry run: nothing was changed.")
        return not dry_run

    def _probe(self, swarm: JoinedSwarm, plans: Mapping[Wish, SetupPlan]) -> dict[Wish, str]:
        if self.refused:  # the addresses may change once all hosts take part
            return {}
        reasons, failures = each(
            list(self.facts), lambda one: probe(one, list(peers_of(self.wishes[one], plans, swarm)))
        )
        fail(failures, REFUSED)
        return {self.wishes[server]: reason for server, reason in reasons.items() if reason}

    def _try_ports(self, swarm: JoinedSwarm) -> None:
        senders = ports.senders(self.plans, swarm)
        blocked, unknown = each(
            list(senders), lambda one: ports.blocked(senders[one], one, ports.needed(self.plans[one], swarm))
        )
        for server, error in unknown.items():
            output.note(f"Warning: {server.name}: its ports were not checked: {error}")
        problems = {one: ports.problem(senders[one], one, silent) for one, silent in blocked.items() if silent}
        if any(map(ports.stops_setup, blocked.values())):
            fail({server: FailedPrecondition(problem) for server, problem in problems.items()}, REFUSED)
        for server, problem in problems.items():
            output.note(f"Warning: {server.name}: {problem}")

    def try_managers(self, managers: Managers, keep: Sequence[str] = ()) -> None:
        """Checks that new hosts reach a manager of the running swarm, before anything is installed.

        `keep` is as for `_admitting`."""
        if not any(one.installs for one in self.plans.values()):
            return
        with self._admitting(managers, keep) as tokens:
            fail(each(self._newcomers(), partial(self._require_manager, tokens.addresses))[1], REFUSED)

    def _require_manager(self, addresses: Sequence[str], server: Server) -> None:
        if self.wishes[server].probe != "false":
            ports.require_manager(server, [split_address(address)[0] for address in addresses])

    def install(self) -> None:
        files = {}
        for server, one in self.plans.items():
            if one.installs:
                self.progress.say(server.name, f"Preparing the package for {one.facts.architecture}…")
                files[server] = self.packages.get(one.facts.target)

        def work(server: Server) -> None:
            facts = self.facts[server]
            if server in files:
                self.progress.say(server.name, f"Installing swarmctl {self.packages.version}…")
                hosts.install(server, files[server])
                self.progress.say(server.name, "Installed")
            if not facts.version:
                steps.start(server)
            if server.uses_sudo and SOCKET_GROUP not in facts.groups:
                steps.add_to_group(server)
                self.progress.say(server.name, f"Added {server.user} to the group {SOCKET_GROUP}")

        fail(each(list(self.plans), work)[1], UNFINISHED)

    def address_pools(self, founder: Server) -> list[str] | None:
        """The address pools for a new swarm. None if the default will do."""
        everywhere = [network for facts in self.facts.values() for network in facts.networks]
        if (pool := choose_pool(self.facts[founder].networks, everywhere)) is None:
            return None
        self.progress.say(founder.name, f"The pool {pool} avoids the hosts' networks")
        return [str(pool)]

    def enter(self, servers: Sequence[Server], step: str, work: Callable[[Server], None]) -> dict[Server, SwarmError]:
        """Runs a step that makes the servers members. Returns the failures."""

        def attempt(server: Server) -> None:
            self.progress.say(server.name, step)
            work(server)
            self.nodes[server] = hosts.facts(server).node_id
            self.progress.say(server.name, f"Is a {self.plans[server].role} now")

        return each(servers, attempt)[1]

    def join(self, managers: Managers, context_name: str, keep: Sequence[str] = ()) -> None:
        """Joins the hosts that are no members yet, and records in the context all that prove their node's id."""

        def work(server: Server) -> None:
            one = self.plans[server]
            self._require_manager(tokens.addresses, server)
            steps.join(server, one, tokens.manager if one.role == MANAGER else tokens.worker, tokens.addresses)

        def prove(server: Server) -> None:
            hosts.require_node(server, self.nodes[server], cluster.ca.certificate_pem)

        cluster = _cluster(managers)
        with self._admitting(managers, keep) as tokens:
            failures = self.enter(self._newcomers(), "Joining the swarm…", work)
            failures |= each(list(self.nodes), prove)[1]
            self.nodes = {server: node_id for server, node_id in self.nodes.items() if server not in failures}
            self._record(context_name, cluster.id)
            fail(failures, UNFINISHED)

    def _newcomers(self) -> list[Server]:
        return [server for server in self.plans if server not in self.nodes]

    @contextmanager
    def _admitting(self, managers: Managers, keep: Sequence[str]) -> Iterator[control.GetJoinTokensResponse]:
        """Makes the swarm's firewall admit the new hosts during the block, and yields the join tokens.

        `keep` are entries of `--allow-from` that must stay."""
        newcomers = self._newcomers()
        tokens = managers.call(lambda stub: stub.GetJoinTokens, control.GetJoinTokensRequest())
        sources, failures = each(
            newcomers, lambda one: steps.source_address(one, split_address(tokens.addresses[0])[0])
        )
        fail(failures, UNFINISHED)
        cluster = _cluster(managers)
        own = {server: one.address for server, one in self.plans.items() if not one.wish.behind_nat}
        entries = {server: parse_source(address, server.name) for server, address in own.items()}
        outer = (self.wishes[server].outer_addr for server in newcomers)
        added = {parse_source(address, "outer-addr") for address in outer if address}
        added |= {entry for server in newcomers if server in own for entry in (sources[server], entries[server])}
        added -= set(cluster.spec.allow_from)
        if cluster.spec.firewall and added:
            change_cluster(managers, ClusterFlags(allow_from=sorted(added)))

        def close() -> None:
            # Members need no entry, so those of an interrupted run go too.
            needless = (added | {entries[server] for server in self.nodes if server in own}) - set(keep)
            needless &= added | set(cluster.spec.allow_from)
            if cluster.spec.firewall and needless:
                change_cluster(managers, ClusterFlags(allow_from_rm=sorted(needless)))

        try:
            yield tokens
        except SwarmError:  # not after Ctrl-C, because a join continues on its host
            with suppress(SwarmError):
                close()
            raise
        close()

    def _record(self, name: str, swarm_id: str) -> None:
        """Adds the nodes to the context. If it leads over ssh, it can then also use the new managers."""
        if name == contexts.DEFAULT:
            return
        old = contexts.read(name)
        nodes = {**old.nodes, **{self.nodes[server]: server.name for server in self.plans if server in self.nodes}}
        managers = [one.address for one in self.plans if one in self.nodes and self.plans[one].role == MANAGER]
        host = ",".join(dict.fromkeys((*old.host.split(","), *managers))) if old.host.startswith("ssh://") else old.host
        contexts.write(name, old._replace(host=host, swarm=swarm_id, nodes=nodes))


def _work(one: SetupPlan) -> str:
    return "install, join" if one.installs else "join" if one.joins else "nothing"


def _cluster(managers: Managers) -> types.Cluster:
    return managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster


def read_swarm(managers: Managers) -> JoinedSwarm:
    info = managers.call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    nodes = list_nodes(managers)
    cluster = _cluster(managers)
    return JoinedSwarm(
        info.version,
        info.cluster_id,
        nodes,
        cluster.spec.data_path_port,
        encrypted=cluster.spec.encryption.enabled,
        has_mesh=cluster.HasField("mesh"),
        firewall=cluster.spec.firewall,
        networks=[one for page in listed(managers, lambda stub: stub.ListNetworks) for one in page.networks],
    )


def _check_unchangeable(wanted: types.ClusterSpec, actual: types.ClusterSpec) -> None:
    """Raises FailedPrecondition if a flag that only a new swarm takes differs from the existing swarm's setting."""
    for flag, given, has in (
        ("--default-addr-pool", list(wanted.address_pools), list(actual.address_pools)),
        ("--default-addr-pool-mask-length", wanted.subnet_prefix_length, actual.subnet_prefix_length),
        ("--data-path-port", wanted.data_path_port, actual.data_path_port or VXLAN_PORT),
        ("--autolock", wanted.autolock, actual.autolock),
    ):
        if given and given != has:
            raise FailedPrecondition(
                f"the swarm exists already, and was created with another {flag}; leave the flag out"
            )


def _context_name(wanted: str, swarm_id: str, hostname: str, addresses: Set[str]) -> str:
    """The name of a context that is new, or leads to this swarm or only to its hosts. Raises AlreadyExists."""
    taken, ours = contexts.names(), []
    for name in taken:
        with suppress(InvalidArgument):  # a damaged context
            found = contexts.read(name)
            if (swarm_id and found.swarm == swarm_id) or set(found.host.split(",")) <= addresses:
                ours.append(name)
    if wanted:
        if wanted in taken and wanted not in ours:
            raise AlreadyExists(
                f'context "{wanted}" leads to another swarm; choose another --name, or run `swarmctl context rm {wanted}`'
            )
        return wanted
    base = hostname[:60] if contexts.is_name(hostname[:60]) else "swarm"
    numbered = (f"{base}-{number}" for number in itertools.count(2))
    return next(itertools.chain(ours, (name for name in itertools.chain([base], numbered) if name not in taken)))


def _examine(context: typer.Context, nodes: list[str]) -> None:
    """Runs `doctor`. The hosts are members whatever it finds, so its findings do not change the exit code."""
    output.note("Running `swarmctl doctor`…")
    try:
        diagnose(context, DiagnoseRequest(nodes=nodes), output.ListOptions())
    except typer.Exit:
        output.line()
        output.line("The swarm runs. Fix these problems, and check again with `swarmctl doctor`.")
    output.line("Try the swarm with real containers: swarmctl doctor --full")
