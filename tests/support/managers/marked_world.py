"""A manager, a node and Docker's TCP port, with a marker in every sensitive field.

The manager's API and Docker's API are the real ones. The node is a stand-in that is generated from the .proto files: it answers
every method, and its answer has a marker wherever one fits. All objects have the name NAME."""

import asyncio
import importlib
import json
import pkgutil
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import swarm.v1
from google.protobuf import message_factory
from google.protobuf.descriptor import Descriptor, MethodDescriptor
from swarm.http.server import HttpServer
from swarm.identity.peers import Role, TlsFiles, TlsMaterial
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.inside_pb2_grpc import add_InsideServicer_to_server
from swarm.v1.plugins_pb2 import Plugin, PluginSpec
from swarm.v1.sources_pb2 import Source
from swarm.v1.system_pb2_grpc import add_SystemServicer_to_server
from swarm.v1.teams_pb2 import Team, TeamSpec
from swarm.v1.trust_pb2 import TrustRule
from swarm.v1.users_pb2 import IdentityProvider, User

from orchestrator.api.nodes.inside import InsideService
from orchestrator.api.nodes.proxy import NodeCalls
from orchestrator.api.nodes.system import SystemService
from orchestrator.client.target import Endpoint
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.core.teams.visibility import is_hidden_from
from orchestrator.docker_api.apis import LIMITS, api_of_node
from orchestrator.docker_api.remote import LocalDaemon, RemoteManagers
from orchestrator.docker_api.tls import TlsListener
from tests.support.managers.api import CONTEXT, Api, web
from tests.support.managers.certificates import MANAGER, WORKER, TestAuthority
from tests.support.members import with_rights

NAME = "xx"
FOR_ADMINS = "ONLY-ADMINS"  # the marker of what viewers must not see
FOR_NO_ROLE = "NOT-EVEN-ADMINS"
OPTIONS = {"type": "cifs", "device": "//127.0.0.1/share", "o": f"username=ann,password={FOR_ADMINS}"}
COMMAND = f"psql --password {FOR_ADMINS}"
_MOUNT = {"Type": "volume", "Source": NAME, "Target": "/x", "VolumeOptions": {"DriverConfig": {"Options": OPTIONS}}}

METHODS: dict[str, MethodDescriptor] = {
    f"/{service.full_name}/{method.name}": method
    for module in pkgutil.iter_modules(swarm.v1.__path__)
    if module.name.endswith("_pb2")
    for service in importlib.import_module(f"swarm.v1.{module.name}").DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def types_within(start: Descriptor) -> set[Descriptor]:
    found, waiting = {start}, [start]
    while waiting:
        inner = {field.message_type for field in waiting.pop().fields if field.message_type} - found
        found |= inner
        waiting += inner
    return found


def _answer(descriptor: Descriptor, pid: int) -> Any:
    """A message with one of each sample, wherever it has room for them."""
    event = {"type": "container", "action": f"exec_start: {COMMAND}"}
    samples = (
        types.VolumeSpec(name=NAME, options=OPTIONS),
        containers.LocalContainerSpec(document=json.dumps({"Image": "web", "HostConfig": {"Mounts": [_MOUNT]}})),
        containers.LocalContainer(id=NAME, name=NAME, state=containers.LOCAL_CONTAINER_STATE_RUNNING, pid=pid),
        containers.LocalEvent(**event, batch=[event]),
        containers.LocalNetwork(id=NAME, spec=containers.LocalNetworkSpec(name=NAME)),
        inside.TaskUsage(task_id=NAME),
        inside.TaskProcess(pid=pid, command=COMMAND),
    )
    by_type = {sample.DESCRIPTOR: sample for sample in samples}
    made = message_factory.GetMessageClass(descriptor)()
    if descriptor in by_type:
        made.MergeFrom(by_type[descriptor])
    for field in descriptor.fields:
        if field.message_type not in (None, descriptor) and types_within(field.message_type) & by_type.keys():
            value = getattr(made, field.name)
            (value.add() if field.is_repeated else value).MergeFrom(_answer(field.message_type, pid))
    return made


class _Node(grpc.GenericRpcHandler):
    def __init__(self, pid: int) -> None:
        self._pid = pid

    def service(self, handler_call_details: Any) -> Any:
        method = METHODS[handler_call_details.method]
        if not method.containing_service.name.startswith(("Node", "Images", "LocalNode")):
            return None

        async def answer(requests: Any, context: Any) -> AsyncIterator[bytes]:
            await anext(requests)
            made = _answer(method.output_type, self._pid)
            if method.name == "GetState":
                made.state, made.control_socket = "active", "here"
            if method.name == "Events":
                yield b""
            yield made.SerializeToString()

        return grpc.stream_stream_rpc_method_handler(answer)


class World:
    """`ports`: of the `manager`, the `agent` and `docker`."""

    def __init__(self, api: Api, directory: Path) -> None:
        self.api, self.directory = api, directory
        self.authority = TestAuthority()
        self.authority.root = api.authority
        self.audited: list[Any] = []  # the records of the manager's server
        self.ports: dict[str, int] = {}
        self.routes: list[tuple[str, str]] = []  # method and path of each of Docker's routes

    def certificate(self, role: Role, name: str = "ann") -> TlsFiles:
        made: TlsMaterial
        if role in (Role.MANAGER, Role.WORKER):
            made = self.authority.node("m1", MANAGER if role is Role.MANAGER else WORKER)
        else:
            made = self.authority.person(name, role, ("192.0.2.1",) if role is Role.SERVER else ())
        files = TlsFiles(self.directory / f"{role.value}-{name}")
        files.write(made.key, made.certificate, made.ca)
        return files

    async def connect(self, client: TlsFiles) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """A connection to Docker's port."""
        context = ssl.create_default_context(cafile=client.ca)
        context.load_cert_chain(client.certificate, client.key)
        return await asyncio.open_connection(
            "127.0.0.1", self.ports["docker"], ssl=context, server_hostname="localhost"
        )

    async def ask(self, client: TlsFiles, request: str, body: str = "") -> tuple[int, str]:
        """The status of Docker's answer, and all of its text. Of a connection that is taken over, only the status."""
        reader, writer = await self.connect(client)
        head = f"{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\n"
        head += f"Content-Length: {len(body)}\r\n\r\n"
        writer.write((head + body).encode())
        try:
            status = int((await reader.readline()).split()[1])
            return status, "" if status == 101 else (await reader.read()).decode(errors="replace")
        finally:
            writer.close()


async def _plant(api: Api) -> None:
    cluster, node = copy_of(api.snapshot.cluster), copy_of(api.snapshot.nodes["m1"])
    cluster.notifications.url = f"https://127.0.0.1/{FOR_NO_ROLE}"
    cluster.join_secrets.worker = cluster.join_secrets.manager = FOR_ADMINS
    cluster.age_key = FOR_NO_ROLE
    cluster.unlock_key = FOR_NO_ROLE.encode().ljust(32)
    cluster.site_keys.ca_key_pem = cluster.site_keys.acme_key_pem = FOR_NO_ROLE.encode()
    cluster.monitoring.token, cluster.monitoring.key_pem = FOR_ADMINS, FOR_NO_ROLE.encode()
    cluster.site_keys.ca_pem = b"public"
    cluster.lists_all_certificates = False  # so any name can be revoked
    node.spec.name, node.status.state = NAME, types.NODE_STATE_READY
    hidden = types.FileSpec(name=NAME, data=FOR_NO_ROLE.encode())
    objects = (
        types.Secret(id="s1", number=1, spec=hidden),
        User(id="u1", spec={"name": NAME}),
        IdentityProvider(
            id="p1", spec={"name": NAME, "client_secret": FOR_NO_ROLE, "device_client_secret": FOR_NO_ROLE}
        ),
        types.Config(id="c1", number=1, spec=types.FileSpec(name=NAME)),
        Source(id="g1", spec={"name": NAME, "password": FOR_NO_ROLE, "ssh_key": FOR_NO_ROLE}),
        types.Login(id="l1", spec=types.LoginSpec(name=NAME, username="ann", password=FOR_NO_ROLE)),
        Plugin(id="p1", spec=PluginSpec(name=f"{NAME}:latest", settings={"KEY.value": FOR_NO_ROLE})),
        types.Volume(id="v1", spec=types.VolumeSpec(name=NAME, options=OPTIONS)),
        types.VolumePattern(id="vp1", spec=types.VolumeSpec(name=NAME)),
        Team(id="t1", spec=TeamSpec(name=NAME), notifications=cluster.notifications),
        TrustRule(id="tr1", spec={"name": NAME}),
        types.Network(id="n1", spec=types.NetworkSpec(name=NAME, driver="overlay")),
    )
    event = types.Event(type="task", action=f"exec_start: {COMMAND}", id=NAME)
    await api.transactions.commit([Update(cluster), Update(node), *map(Create, objects)], events=[event])
    spec = web(NAME)
    mount = spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="share", target="/x")
    mount.volume.spec.options.update(OPTIONS)
    login = types.LoginSpec(name="docker.io", username="ann", password=FOR_NO_ROLE)
    service = (await api.service.CreateService(control.CreateServiceRequest(spec=spec, login=login), CONTEXT)).service
    task = types.Task(id=NAME, service_id=service.id, revision_id=service.revision_id, service_name=NAME, slot=1)
    task.node_id, task.desired_state, task.status.state = "m1", types.TASK_STATE_RUNNING, types.TASK_STATE_RUNNING
    release = stacks.Release(id="r1", stack=NAME, number=1, state=stacks.RELEASE_STATE_PENDING)
    release.logins.add(service=NAME, login=login)
    release.contents.services.append(spec)
    release.contents.secrets.add(file_id="f1")
    file = stacks.ReleaseFile(id="f1", stack=NAME, data=hidden.data)
    await api.transactions.commit([Create(task), Create(release), Create(file)])


@asynccontextmanager
async def running_world(directory: Path) -> AsyncIterator[World]:
    async def record(event: types.Event) -> None:
        pass

    async with AsyncExitStack() as stack:
        # The process of the container, for `ps`. It ends with its input.
        process = await asyncio.create_subprocess_exec(
            "sh", "-c", "read line", FOR_ADMINS, env={"TOKEN": FOR_ADMINS}, stdin=asyncio.subprocess.PIPE
        )
        stack.push_async_callback(process.communicate, b"\n")
        to_agent = await stack.enter_async_context(open_local(directory / "agent"))
        api = await Api(lambda _: to_agent).start()
        await _plant(api)
        world = World(api, directory)
        manager = RpcServer(
            with_rights=with_rights,
            audit=world.audited.append,
            hides=lambda *asked: is_hidden_from(world.api.snapshot, *asked),
        )
        agent = RpcServer()
        own = world.certificate(Role.MANAGER, "own")
        api.service.register(manager)
        api.users.register(manager, api.forwarder)
        api.overview.register(manager, api.forwarder)
        system = SystemService(api.store, lambda _: to_agent, clock=api.clock, ids=api.ids)
        add_SystemServicer_to_server(system, manager.server)
        add_InsideServicer_to_server(InsideService(api.store, api.log, lambda _: to_agent, record), manager.server)
        manager.server.add_generic_rpc_handlers((NodeCalls(api.store.snapshot, lambda _: to_agent),))
        agent.server.add_generic_rpc_handlers((_Node(process.pid),))
        for name, server in (("manager", manager), ("agent", agent)):
            server.listen_unix(directory / name)
            world.ports[name] = server.listen_tls("127.0.0.1:0", own.read)
            await server.start()
            stack.push_async_callback(server.stop, 0)

        managers = RemoteManagers(lambda: [Endpoint("m1", str(directory / "manager"))])
        node = LocalDaemon(Endpoint("swarmd", str(directory / "agent")))
        stack.push_async_callback(managers.caller.close)
        stack.push_async_callback(node.caller.close)
        docker = api_of_node(managers, node)
        world.routes = [(route.method, route.path) for route in docker.routes]
        listening = socket.create_server(("127.0.0.1", 0))
        world.ports["docker"] = listening.getsockname()[1]
        listener = TlsListener(HttpServer(docker.answer, LIMITS), managers, own, own.ca)
        await listener.start(listening)
        stack.callback(listener.stop)
        yield world
