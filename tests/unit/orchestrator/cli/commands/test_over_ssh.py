"""What `swarm init --ssh` and `node add` decide before they log in. tests/cluster/servers/test_setup.py has the rest."""

from contextlib import nullcontext
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_type_hints
from unittest.mock import Mock

import pytest
import typer
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import GetJoinTokensResponse

from orchestrator.cli import main
from orchestrator.cli.commands.swarm import over_ssh
from orchestrator.cli.commands.swarm.init_flags import InitFlags, SwarmFlags
from orchestrator.cli.flags.swarm_settings import ClusterFlags
from orchestrator.cli.progress.hosts import HostProgress
from orchestrator.client import contexts
from orchestrator.servers import hosts
from orchestrator.servers.setup import ports, steps
from orchestrator.servers.setup.plan import SetupPlan
from orchestrator.servers.setup.wishes import Wish
from tests.support.https.secrets import certificate_pem
from tests.support.servers.setup_facts import MEMBER, NODE, RUNNING, host


@pytest.fixture(autouse=True)
def without_ssh(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("swarm init --dry-run", "--ssh"),
        ("swarm init --name shop", "--ssh"),
        ("swarm init --ssh a --force-new-cluster", "swarm recover"),
        ("swarm init --ssh a --ssh ssh://a", "a is named twice"),
        ("swarm init --ssh a,role=worker", "needs a manager"),
        ("swarm init --ssh=-v", "no destination"),
        ("swarm init --ssh a/run", "has a path"),
        ("swarm init --ssh a --data-path-port 80", "data_path_port"),
        ("swarm init --ssh a --availability off", "active, pause, drain"),
        ("swarm init --ssh a --name ../shop", "no name for a context"),
        ("swarm init --ssh a --package /dev/null", "not a complete package"),
        ("--host ssh://b swarm init --ssh a", "leave out --host"),
        ("node add a --role boss", "manager, worker"),
        ("node add a --behind-nat --role manager", "cannot be a manager"),
        ("node add a --behind-nat --data-path-addr eth1", "has no data-path-addr"),
        ("node add a --behind-nat --outer-addr 0.0.0.0/0", "not the IP address of a router"),
        ("node add a --outer-addr 192.0.2.7", "add behind-nat=true"),
        ("node add a,behind-nat=yes", "true, false"),
        ("swarm init --ssh a,behind-nat=true", "needs a manager"),
    ],
)
def test_bad_input_is_refused_before_any_login(line: str, said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(line.split()) == 2
    error = capsys.readouterr().err
    assert said in error
    assert error.count("\n") == 1


def test_every_setting_reaches_the_first_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    parsed: list[InitFlags] = []
    monkeypatch.setattr(over_ssh, "init", lambda _, options: parsed.append(options))
    for truth in (True, False):
        samples = {list[str] | None: ["a=$(b) 'c'", "--d"], bool | None: truth, str | None: "-x y"}
        values = {name: samples[kind | None] for name, kind in get_type_hints(SwarmFlags).items()}
        flags = SwarmFlags(**values | {"acme_ca": certificate_pem("ca.test").decode()})
        assert main.run(["swarm", "init", "--ssh", "a", *flags.words()]) == 0
        assert asdict(flags).items() <= asdict(parsed[-1]).items()


def test_progress_fits_into_80_columns(capsys: pytest.CaptureFixture[str]) -> None:
    with HostProgress(["a", "ann@server"]) as progress:
        progress.say("a", "word " * 30)
    lines = capsys.readouterr().err.splitlines()
    assert max(map(len, lines)) <= 80
    assert {line.index("word") for line in lines} == {len("ann@server  ")}


@pytest.mark.parametrize(("allowed", "changes"), [([], [["203.0.113.7/32"], []]), (["203.0.113.7/32"], [])])
def test_the_firewall_admits_only_the_router_of_a_host_behind_nat_while_it_joins(
    monkeypatch: pytest.MonkeyPatch, allowed: list[str], changes: list[list[str]]
) -> None:
    cluster = types.Cluster(spec=types.ClusterSpec(firewall=True, allow_from=allowed))
    seen: list[list[str]] = []

    def change(_: object, flags: ClusterFlags) -> None:
        flags.apply(changed)
        seen.append(list(changed.allow_from))

    changed = types.ClusterSpec(allow_from=allowed)
    monkeypatch.setattr(over_ssh, "change_cluster", change)
    monkeypatch.setattr(over_ssh, "_cluster", lambda _: cluster)
    monkeypatch.setattr(steps, "source_address", lambda *_: "192.168.1.5/32")
    monkeypatch.setattr(ports, "require_manager", Mock(side_effect=[FailedPrecondition("no manager"), None]))
    monkeypatch.setattr(steps, "join", lambda *_: None)
    monkeypatch.setattr(hosts, "facts", lambda _: host("home", node_id="n2"))
    monkeypatch.setattr(hosts, "require_node", lambda *_: None)
    setup = over_ssh.Setup(["home,behind-nat=true,outer-addr=203.0.113.7"], Wish(), None)
    setup.plans = {
        server: SetupPlan(host("home"), wish, "worker", "", "26.1.1") for server, wish in setup.wishes.items()
    }
    managers: Any = SimpleNamespace(call=lambda *_: GetJoinTokensResponse(addresses=["192.0.2.1:2377"]))
    with pytest.raises(FailedPrecondition, match="no host was changed:\n  home: no manager"):
        setup.try_managers(managers)
    assert seen == changes
    setup.join(managers, contexts.DEFAULT)
    assert seen == changes * 2


@pytest.mark.parametrize("ending", [None, typer.Exit(1)])
def test_setup_recommends_the_full_doctor_whatever_the_plain_one_finds(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], ending: typer.Exit | None
) -> None:
    monkeypatch.setattr(over_ssh, "diagnose", Mock(side_effect=ending))
    over_ssh._examine(Mock(), [])
    assert capsys.readouterr().out.endswith("swarmctl doctor --full\n")


@pytest.mark.parametrize(
    ("report", "is_known"),
    [
        ({**MEMBER, "node_id": "n2", "role": "manager"}, True),
        ({**MEMBER, "node_id": "n1"}, False),
        ({}, True),  # it says that it is new, while the swarm lacks two managers
    ],
)
def test_the_report_of_a_worker_makes_it_no_manager(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, report: dict[str, str], is_known: bool
) -> None:
    def require_node(server: Any, node_id: str, _: bytes) -> None:
        if node_id != {"b": "n2", "c": "n3"}[server.name]:
            raise FailedPrecondition("it cannot prove that")

    tokens: dict[str, str] = {}
    known = {"n1": "a", "n2": "b"} if is_known else {"n1": "a"}
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(over_ssh, "_cluster", lambda _: types.Cluster(id="ours"))
    monkeypatch.setattr(over_ssh, "probe", lambda *_: "")
    monkeypatch.setattr(over_ssh.Setup, "_try_ports", lambda *_: None)
    monkeypatch.setattr(steps, "source_address", lambda *_: "10.0.0.2/32")
    monkeypatch.setattr(ports, "require_manager", lambda *_: None)
    monkeypatch.setattr(steps, "join", lambda server, _, token, __: tokens.update({server.name: token}))
    monkeypatch.setattr(hosts, "facts", lambda server: host(server.name, node_id={"b": "n2", "c": "n3"}[server.name]))
    monkeypatch.setattr(hosts, "require_node", require_node)
    contexts.write("shop", contexts.Context(host="ssh://a", nodes=known))
    setup = over_ssh.Setup(["b", "c"], Wish(), None)
    swarm = replace(RUNNING, version=setup.packages.version, nodes=[NODE, types.Node(id="n2")])
    setup.facts = dict(zip(setup.wishes, (host("b", **report), host("c", "eth0=10.0.0.3/24")), strict=True))
    setup.keep_workers(swarm, "shop")
    setup.decide(swarm, dry_run=False)
    offered = GetJoinTokensResponse(addresses=["192.0.2.1:2377"], worker="of workers", manager="of managers")
    with nullcontext() if is_known else pytest.raises(FailedPrecondition, match="b: it cannot prove"):
        setup.join(Mock(call=lambda *_: offered), "shop")
    assert tokens.get("b") != "of managers" and "ssh://b" not in contexts.read("shop").host
    assert contexts.read("shop").nodes == {**known, "n3": "c"}
