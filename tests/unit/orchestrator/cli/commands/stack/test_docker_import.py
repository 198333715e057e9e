"""What `import --from-docker` makes of the answers that a real Docker Swarm (20.10) gave."""

import json
import socketserver
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
from swarm.network.mesh import asks_for_encryption
from swarm.specs.scheduling.modes import replicas_of
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main as program
from orchestrator.docker.loose import parse
from orchestrator.docker.service_spec import read_spec
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import FileAccess
from orchestrator.stacks.model import Stack
from tests.support.cli.scripted import Result

RECORDED = json.loads((Path(__file__).parent / "docker_swarm.json").read_text())
POLICY = {
    "Parallelism": 3, "Delay": 1_500_000_000, "FailureAction": "continue", "Monitor": 2_000_000_000,
    "MaxFailureRatio": 0.25, "Order": "start-first",
}  # fmt: skip
EVERYTHING = {
    "Name": "shop_all",
    "Labels": {"com.docker.stack.namespace": "shop", "com.docker.stack.image": "web:1", "swarm.domain": "a.test,port=80"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "web:1", "Command": ["/bin/httpd"], "Args": ["-f"], "Env": ["A=1"],
            "Labels": {"com.docker.stack.namespace": "shop", "in": "container"},
            "Hostname": "web", "Dir": "/srv", "User": "5:6", "Groups": ["7"], "TTY": True, "ReadOnly": True, "Init": True,
            "Privileges": {"NoNewPrivileges": True}, "StopSignal": "SIGINT", "StopGracePeriod": 3_000_000_000,
            "Hosts": ["10.1.2.3 db"], "Sysctls": {"net.core.somaxconn": "99"},
            "DNSConfig": {"Nameservers": ["9.9.9.9"], "Search": ["corp"], "Options": ["ndots:2"]},
            "CapabilityAdd": ["CAP_NET_ADMIN"], "CapabilityDrop": ["CAP_CHOWN"],
            "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}],
            "Healthcheck": {
                "Test": ["CMD", "true"], "Interval": 5_000_000_000, "Timeout": 4_000_000_000, "Retries": 2,
                "StartPeriod": 3_000_000_000, "StartInterval": 2_000_000_000,
            },
        },
        "Resources": {
            "Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 64 << 20, "Pids": 50},
            "Reservations": {
                "NanoCPUs": 250_000_000, "MemoryBytes": 16 << 20,
                "GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}],
            },
        },
        "RestartPolicy": {
            "Condition": "on-failure", "Delay": 1_000_000_000, "MaxAttempts": 3, "Window": 9_000_000_000,
        },
        "Placement": {
            "Constraints": ["node.role==manager"], "MaxReplicas": 2,
            "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}],
        },
        "Networks": [{"Target": "shop_default", "Aliases": ["all"]}],
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "10m"}},
    },
    "Mode": {"Replicated": {"Replicas": 2}},
    "EndpointSpec": {
        "Mode": "dnsrr",
        "Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353, "PublishMode": "host"}],
    },
    "UpdateConfig": POLICY,
    "RollbackConfig": {**POLICY, "Parallelism": 0},
}  # fmt: skip


@pytest.fixture
def docker(tmp_path: Path) -> Iterator[str]:
    """The address of an engine that gives the recorded answers."""

    class Engine(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            answer = RECORDED.get(self.path.removeprefix("/v1.41/"))
            self.send_response(200 if answer is not None else 503)
            self.end_headers()
            refusal = {"message": "This node is not a swarm manager."}
            self.wfile.write(json.dumps(refusal if answer is None else answer).encode())

        def address_string(self) -> str:
            return "test"

        def log_message(self, *_: object) -> None:
            pass

    with socketserver.ThreadingUnixStreamServer(str(tmp_path / "docker.sock"), Engine) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"unix://{tmp_path}/docker.sock"
        server.shutdown()
        thread.join()


@pytest.fixture
def imported(docker: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Callable[[], Result]:
    def run() -> Result:
        code = program.run(["import", "--from-docker", "--host", docker, str(tmp_path / "out")])
        captured = capsys.readouterr()
        return Result(code, captured.out, captured.err)

    return run


def deployed(directory: Path, name: str) -> Stack:
    """What `stack deploy` makes of the files that were written."""
    problems = Problems()
    place = Workspace(directory, {}, lambda path: Path(path).read_text() if Path(path).exists() else None)
    return converted(
        load(["compose.yaml"], place, problems, name=name),
        {},
        FileAccess(lambda path: Path(path).read_bytes()),
        problems,
    )


def test_a_docker_swarm_becomes_stacks_that_deploy_here(imported: Callable[[], Result], tmp_path: Path) -> None:
    done = imported()
    assert done.code == 0
    for note in (
        "secret shop_key: Docker does not show its content; write it into secrets/key",
        "volume shop_data: its content stays with Docker",
        "services get names like shared_hosty",
    ):
        assert note in done.out
    assert "is not imported" not in done.out  # nothing was lost
    out = tmp_path / "out"
    for path in ("shop/secrets/key", "shared/secrets/token"):
        (out / path).parent.mkdir(exist_ok=True)
        (out / path).write_text("sesame")

    shop = deployed(out / "shop", "shop")
    assert [spec.name for spec in shop.networks if asks_for_encryption(spec)] == ["shop_front"]
    services = {spec.name: spec for spec in shop.services}
    web, db = services["shop_web"], services["shop_db"]
    box = web.task.container
    assert (box.image, list(box.args), box.hostname) == (
        "web:1",
        ["httpd", "-f", "-p", "80", "-h", "/"],
        "web-{{.Task.Slot}}",
    )
    assert set(box.env) == {"EMPTY=", "GREETING=hello, $you"}
    assert (box.configs[0].name, box.configs[0].mode, box.configs[0].uid) == ("shop_site", 0o440, 33)
    assert [(port.published_port, port.target_port) for port in web.ports] == [(5353, 53), (8080, 80)]
    assert {one.network: set(one.aliases) for one in web.task.networks} == {
        "shop_front": {"web", "www"}, "shop_back": {"web"},
    }  # fmt: skip
    assert web.update.all_at_once and web.update.order == types.UPDATE_ORDER_START_FIRST
    assert web.task.limits.memory_bytes == 64 << 20 and web.mode.replicated.replicas == 2
    assert db.mode.HasField("global") and [mount.source for mount in db.task.container.mounts] == [
        "shop_data", "/srv", "", "shop_films",
    ]  # fmt: skip
    assert shop.configs[0].data == b"listen $port;\nname x;\n"
    assert {network.name: (network.subnet, network.internal) for network in shop.networks} == {
        "shop_back": ("10.77.0.0/24", True), "shop_front": ("", False),
    }  # fmt: skip

    shared = deployed(out / "shared", "shared")
    others = {spec.name: spec for spec in shared.services}
    assert [one.network for one in others["shared_hosty"].task.networks] == ["host"]
    assert replicas_of(others["shared_pinger"]) == 4
    assert {network.name for network in shared.networks} == {"plain", "shared_default"}
    assert others["shared_lonely"].task.container.mounts[0].source == "stuff"


def test_a_subnet_that_docker_may_have_chosen_is_reported(imported: Callable[[], Result]) -> None:
    assert "network shop_back keeps the subnet 10.77.0.0/24; if Docker chose it, remove `ipam`" in imported().out


def test_what_is_there_stays_and_what_cannot_be_read_is_reported(
    imported: Callable[[], Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert imported().code == 0
    again = imported()
    assert again.code != 0 and "compose.yaml exists already; name another directory" in again.err
    monkeypatch.delitem(RECORDED, "services")
    assert "This node is not a swarm manager" in imported().err


def test_fields_that_are_not_understood_are_reported(
    imported: Callable[[], Result], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    changed = json.loads(json.dumps(RECORDED["services"]))
    changed[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Privileges"] = {
        "Seccomp": {"Mode": "unconfined"},
        "NoNewPrivileges": True,
    }
    monkeypatch.setitem(RECORDED, "services", changed)
    name = changed[0]["Spec"]["Name"]
    printed = imported().out
    assert f"service {name}: TaskTemplate.ContainerSpec.Privileges.Seccomp.Mode is not imported" in printed
    assert "NoNewPrivileges" not in printed
    assert "no-new-privileges:true" in (tmp_path / "out/shared/compose.yaml").read_text()


def test_an_imported_service_is_what_the_same_words_create_over_dockers_api(
    imported: Callable[[], Result], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    network = {"Id": "shop_default", "Name": "shop_default", "Scope": "swarm", "Driver": "overlay"}
    for kind, listed in (
        ("services", [{"Spec": EVERYTHING}]),
        ("networks", [network]),
        ("secrets", []),
        ("configs", []),
    ):
        monkeypatch.setitem(RECORDED, kind, listed)
    assert "is not imported" not in imported().out
    (service,) = deployed(tmp_path / "out/shop", "shop").services
    assert service == read_spec(parse(json.dumps(EVERYTHING).encode()))
