"""The requests of tools that use Docker's socket, in their order, and the fields that they read.

Traefik is the real binary. The others come only as images, so the tests send their requests.
"""

import json
import re
import subprocess
import time
from collections.abc import Iterator
from ipaddress import ip_interface
from pathlib import Path
from typing import Any

import docker  # type: ignore[import-untyped]
import pytest

from tests.support.lab import TestLab
from tests.support.programs import DOCKER, program
from tests.support.waiting import eventually

QUICKLY = {"Parallelism": 0, "Monitor": 100_000_000}


class Socket:
    """Sends requests as they are written, with no version unless the path has one."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.client = docker.APIClient(f"unix://{path}", version="1.45")

    def send(self, method: str, path: str, body: Any = None, **query: Any) -> Any:
        words = {key: json.dumps(value) if isinstance(value, dict) else value for key, value in query.items()}
        answer = self.client.request(method, self.client.base_url + path, params=words, json=body, timeout=90)
        assert answer.status_code < 300, f"{method} {path}: {answer.status_code} {answer.text}"
        return answer

    def get(self, path: str, **query: Any) -> Any:
        return self.send("GET", path, **query).json()

    def post(self, path: str, body: Any = None, **query: Any) -> Any:
        answer = self.send("POST", path, body, **query)
        return answer.json() if answer.content else None

    def events(self, since: float, **filters: list[str]) -> list[Any]:
        answer = self.send("GET", "/events", since=since, until=time.time(), filters=filters)
        return [json.loads(line) for line in answer.text.splitlines()]

    def command(self, *words: str) -> str:
        return subprocess.check_output([DOCKER, "-H", f"unix://{self.path}", *words], text=True, timeout=90).strip()

    def serve(self, name: str, node: str = "m1", *, network: str = "", **spec: Any) -> Any:
        """Creates a service. Returns its task when that runs."""
        template = {
            "ContainerSpec": {"Image": "web"},
            "Placement": {"Constraints": [f"node.hostname=={node}"]},
            "Networks": [{"Target": network}] if network else [],
        }
        policies = {"UpdateConfig": QUICKLY, "RollbackConfig": QUICKLY}
        self.post("/services/create", {"Name": name, "TaskTemplate": template, **policies, **spec})
        return self.task(name)

    def task(self, service: str, state: str = "running", *, after: Any = None) -> Any:
        def found() -> list[Any]:
            tasks = self.get("/tasks", filters={"service": [service]})
            return [one for one in tasks if one["Status"]["State"] == state and one["ID"] != (after or {}).get("ID")]

        return eventually(found, timeout=60)[0]

    def update(self, service: str, spec: Any, **query: Any) -> None:
        """Repeats it, because the managers change the version too."""
        path = f"/services/{service}"
        eventually(lambda: self.post(f"{path}/update", spec, version=self.get(path)["Version"]["Index"], **query))


def container_of(task: Any) -> str:
    return str(task["Status"]["ContainerStatus"]["ContainerID"])


@pytest.fixture
def manager(lab: TestLab) -> Iterator[Socket]:
    socket = Socket(lab.host("m1").docker_socket)
    with socket.client:
        yield socket
        for each in socket.get("/containers/json", all=1, filters={"is-task": ["false"]}):
            socket.send("DELETE", f"/containers/{each['Id']}", force=1)


def test_traefik_as_a_service_reads_the_socket_of_its_node(lab: TestLab, manager: Socket, tmp_path: Path) -> None:
    labels = {
        "traefik.http.routers.shop.rule": "PathPrefix(`/`)",
        "traefik.http.services.shop.loadbalancer.server.port": "80",
    }
    manager.post("/networks/create", {"Name": "front", "Driver": "overlay", "Internal": True})
    task = manager.serve("shop", "w1", network="front", Labels=labels)
    mounts = {manager.path: "/var/run/docker.sock", program("traefik"): "/traefik"}
    mounts |= {path: str(path) for path in (Path("/lib"), Path("/lib64")) if path.exists()}
    lab.swarmctl(
        "service", "create", "--name", "proxy", "--network", "front", "--constraint", "node.hostname==m1",
        *(f"--mount=type=bind,source={source},target={target},readonly" for source, target in mounts.items()),
        "web", "/traefik", "--providers.swarm.refreshseconds=1", "--global.checknewversion=false",
    )  # fmt: skip
    proxy = manager.task("proxy")["ID"]
    page = eventually(lambda: lab.fetch_inside(proxy, "http://127.0.0.1/cgi-bin/whoami"), timeout=60, period=0.5)
    assert task["ID"][:12] in page


def test_cadvisor(manager: Socket) -> None:
    made = manager.command("run", "--detach", "--label", "tier=web", "web")
    info = manager.get("/info")
    assert info["Driver"] not in ("", "overlay2") and info["DockerRootDir"]
    assert re.fullmatch(r"[1-9]\d*\.\d+\.\d+", info["ServerVersion"])
    found = manager.get(f"/containers/{made}/json")
    assert f"/{made}\n" in Path(f"/proc/{found['State']['Pid']}/cgroup").read_text()
    assert found["Config"]["Labels"]["tier"] == "web" and found["NetworkSettings"]["IPAddress"]
    assert found["Image"] in [image["Id"] for image in manager.get("/images/json")]


def test_caddy_docker_proxy(manager: Socket) -> None:
    since = time.time()
    network = manager.post("/networks/create", {"Name": "caddy", "Driver": "overlay", "Attachable": True})["Id"]
    task = manager.serve("caddy", network="caddy", Labels={"caddy": "shop.example"})
    assert [each["Id"] for each in manager.get("/containers/json")] == [container_of(task)]
    own = re.search(
        "/containers/([0-9a-f]{64})/", manager.command("exec", container_of(task), "cat", "/proc/self/mountinfo")
    )
    assert own is not None
    assert manager.get(f"/containers/{own[1]}/json")["NetworkSettings"]["Networks"]["caddy"]["NetworkID"] == network
    (service,) = manager.get("/services")
    assert service["Spec"]["Labels"] == {"caddy": "shop.example"}
    (listed,) = manager.get("/tasks", filters={"service": {service["ID"]: True}, "desired-state": {"running": True}})
    assert ip_interface(listed["NetworksAttachments"][0]["Addresses"][0]).network.prefixlen < 32
    assert [each["Name"] for each in manager.get("/networks") if each["Ingress"]] == ["ingress"]
    assert isinstance(manager.get("/configs"), list)
    events = manager.events(since, scope=["swarm", "local"], type=["service", "container", "config", "network"])
    assert {("service", "create"), ("container", "start")} <= {(each["Type"], each["Action"]) for each in events}


def test_shepherd(manager: Socket) -> None:
    first = manager.serve("shop", Labels={"shepherd": "yes"})
    assert manager.command("version", "-f", "{{.Server.Version}}") > "17.05"
    assert manager.command("service", "ls", "--filter", "label=shepherd", "--format", "{{.Name}}") == "shop"
    image = manager.command("service", "inspect", "shop", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}")
    assert "@sha256:" in image
    previous = ("service", "inspect", "shop", "-f", "{{.PreviousSpec.TaskTemplate.ContainerSpec.Image}}")
    update = ("service", "update", "shop", "--detach", "--image", image.partition("@")[0])
    manager.command(*update)  # the registry has nothing new
    assert manager.command(*previous) == image
    assert manager.task("shop")["ID"] == first["ID"]
    manager.command(*update, "--env-add", "NEW=1")
    eventually(lambda: manager.get("/services/shop")["UpdateStatus"]["State"] == "completed", timeout=60)
    manager.command("service", "update", "shop", "--detach", "--rollback")
    assert "Env" not in manager.get("/services/shop")["Spec"]["TaskTemplate"]["ContainerSpec"]
    assert manager.command("node", "inspect", "self", "-f", "{{.Description.Hostname}}") == "m1"


def test_swarm_cronjob(manager: Socket) -> None:
    since, last = time.time(), None
    manager.command(
        "service", "create", "--detach", "--name", "job", "--replicas", "0", "--restart-condition", "none",
        "--constraint", "node.hostname==m1",
        "--label", "swarm.cronjob.enable=true", "--label", "swarm.cronjob.schedule=* * * * *", "web", "true",
    )  # fmt: skip
    for _ in range(2):
        (service,) = manager.get("/services", filters={"label": ["swarm.cronjob.enable", "swarm.cronjob.schedule"]})
        service["Spec"]["Mode"]["Replicated"]["Replicas"] = 1
        service["Spec"]["TaskTemplate"]["ForceUpdate"] = service["Version"]["Index"]
        manager.update("job", service["Spec"], registryAuthFrom="spec")
        last = manager.task("job", "complete", after=last)
        assert manager.get("/containers/json", all=1, filters={"id": [container_of(last)]})[0]["State"] == "exited"
        assert last["NodeID"] in [node["ID"] for node in manager.get("/nodes")]
    assert {each["Actor"]["Attributes"]["name"] for each in manager.events(since, type=["service"])} == {"job"}


def test_portainer(manager: Socket, tmp_path: Path) -> None:
    since, task = time.time(), manager.serve("shop")
    assert all(manager.get("/v1.41/info")["Plugins"][kind] for kind in ("Volume", "Network", "Log"))
    for kind in (
        "containers/json",
        "images/json",
        "networks",
        "nodes",
        "services",
        "tasks",
        "secrets",
        "configs",
        "plugins",
    ):
        assert isinstance(manager.get(f"/v1.41/{kind}"), list)
    assert isinstance(manager.get("/v1.41/volumes")["Volumes"], list) and manager.get("/v1.41/swarm")["ID"]
    box = f"/v1.41/containers/{container_of(task)}"
    assert manager.get(f"/v1.41/images/{manager.get(f'{box}/json')['Image']}/json")["RepoDigests"]
    assert (
        manager.get(f"{box}/top")["Processes"] and manager.get(f"{box}/stats", stream="false")["memory_stats"]["usage"]
    )
    manager.send("GET", f"{box}/logs", stdout=1, stderr=1, tail=100, since=0, timestamps=0)
    (tmp_path / "note").write_text("copied")
    manager.command("cp", str(tmp_path / "note"), f"{container_of(task)}:/")
    assert "copied" in manager.command("cp", f"{container_of(task)}:/note", "-")
    console = manager.post(f"{box}/exec", {"AttachStdout": True, "Tty": True, "Cmd": ["cat", "/note"]})["Id"]
    assert re.fullmatch("[0-9a-f]{64}", console)
    assert manager.send("POST", f"/exec/{console}/start", {"Tty": True, "Detach": False}).text == "copied"
    manager.post(f"{box}/restart")
    manager.task("shop", after=task)
    (died,) = manager.events(since, event=["die"], container=[container_of(task)])
    assert died["Actor"]["Attributes"]["exitCode"] == "137"
    manager.post("/v1.41/networks/create", {"Name": "unused", "Driver": "overlay"})
    assert not manager.post("/v1.41/networks/prune", filters={"until": ["1h"]})["NetworksDeleted"]
    assert manager.post("/v1.41/networks/prune")["NetworksDeleted"] == ["unused"]


def test_a_browser_attaches_through_a_websocket(manager: Socket) -> None:
    import socket

    import websocket

    manager.command("run", "--detach", "--interactive", "--name", "echo", "web", "head", "-n1")
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(60)
        connection.connect(str(manager.path))
        attached = websocket.create_connection(
            "ws://docker/v1.41/containers/echo/attach/ws?stream=1", socket=connection
        )
        attached.send("hello\n")
        assert attached.recv() == b"hello\n"
        assert not attached.recv()


def test_portainers_agent(lab: TestLab, manager: Socket) -> None:
    manager.post("/networks/create", {"Name": "agents", "Driver": "overlay"})
    task = manager.serve("agent", "w1", network="agents", EndpointSpec={"Ports": [{"TargetPort": 80}]})
    worker = Socket(lab.host("w1").docker_socket)
    with worker.client:
        assert not worker.get("/info")["Swarm"]["ControlAvailable"]
        own = worker.get(f"/containers/{lab.inside(task['ID'], 'hostname').strip()}/json")
        addresses = [
            endpoint["IPAddress"]
            for endpoint in own["NetworkSettings"]["Networks"].values()
            if (network := worker.get(f"/networks/{endpoint['NetworkID']}"))["Scope"] == "swarm"
            and not network["Ingress"]
        ]
    peers = f"tasks.{own['Config']['Labels']['com.docker.swarm.service.name']}"
    assert eventually(lambda: lab.resolve(task["ID"], peers)) == addresses
    assert manager.get("/containers/json") == []
    assert "Leader" in manager.get(f"/nodes/{manager.get('/info')['Swarm']['NodeID']}")["ManagerStatus"]


def test_dokploy(manager: Socket) -> None:
    assert manager.get("/swarm")["ID"]
    network = {"Name": "dokploy-network", "Driver": "overlay", "Attachable": True}
    manager.post("/networks/create", network, **network)  # dockerode repeats the body in the query
    health = {"Test": ["CMD", "true"], "Interval": 500_000_000}
    spec: Any = {
        "authconfig": {"username": "", "password": "", "serveraddress": ""},
        "Name": "app",
        "TaskTemplate": {
            "ContainerSpec": {"Image": "web", "HealthCheck": health, "Env": [], "Mounts": []},
            "Networks": [{"Target": "dokploy-network"}],
            "Placement": {"Constraints": []},
            "Resources": {"Limits": {}, "Reservations": {}},
        },
        "Mode": {"Replicated": {"Replicas": 1}},
        "EndpointSpec": {"Ports": []},
        "UpdateConfig": {**QUICKLY, "Order": "start-first"},
    }
    manager.post("/services/create", spec, **spec)
    first = manager.task("app")
    spec["TaskTemplate"]["ForceUpdate"] = manager.get("/services/app")["Spec"]["TaskTemplate"]["ForceUpdate"] + 1
    manager.update("app", {"version": 1, **spec})
    second = manager.task("app", after=first)
    assert second["Spec"]["ContainerSpec"]["Healthcheck"] == health
    proxy = {
        "name": "proxy",
        "Image": "web",
        "NetworkingConfig": {"EndpointsConfig": {"dokploy-network": {}}},
        "HostConfig": {"RestartPolicy": {"Name": "always"}, "Binds": ["/var/run/docker.sock:/var/run/docker.sock"]},
    }
    manager.post("/containers/create", proxy, **proxy)
    manager.post("/containers/proxy/start")
    fetch = ("exec", "proxy", "sh", "-c", "wget -qO- http://app/cgi-bin/whoami || true")
    eventually(lambda: second["ID"][:12] in manager.command(*fetch))


def test_komodo(manager: Socket) -> None:
    """Its types are strict: one unknown word fails a whole list."""
    manager.serve("shop", EndpointSpec={"Ports": [{"TargetPort": 80, "PublishMode": "host"}]})
    manager.command("create", "--publish", "53/udp", "--volume", "data:/data", "web")
    found = manager.get("/v1.53/containers/json", all="true", size="true")
    assert {each["State"] for each in found} == {"created", "running"}
    for each in found:
        assert {port["Type"] for port in each["Ports"]} <= {"tcp", "udp"}
        whole = manager.get(f"/containers/{each['Id']}/json", size="true")
        assert whole["State"]["Status"] == each["State"] and whole["HostConfig"]["RestartPolicy"]["Name"] in ("", "no")
        assert whole["Path"] == "/bin/httpd" and "80/tcp" in whole["Config"]["ExposedPorts"]
        assert manager.get(f"/images/{each['ImageID']}/history")
    for each in manager.get("/networks"):
        assert manager.get(f"/networks/{each['Name']}", verbose="true")["Id"] == each["Id"]
    assert manager.get("/volumes/data")["Scope"] == "local"
    assert {node["Status"]["State"] for node in manager.get("/nodes")} == {"ready"}
    assert json.loads(manager.command("stats", "--no-stream", "--format", "{{json .}}"))["Name"].startswith("shop.1.")
