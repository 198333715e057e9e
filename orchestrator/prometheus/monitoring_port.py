"""The monitoring port: one address at which Prometheus reads the metrics of all nodes.

It is open on every manager while the cluster has `MonitoringKeys`, and needs no leader. The manager fetches each page
over the ports that the swarm uses anyway. So nodes need no option and no firewall rule, and may be behind NAT.
The swarm's own Prometheus has a token of its own, with which it also reads the metrics of tasks.
"""

import os
import socket
import ssl
from collections.abc import Callable, Mapping
from functools import partial

import grpc
from swarm.basics.errors import SwarmError
from swarm.host import linux
from swarm.http.listener import Page, has_token, listen, respond
from swarm.http.messages import Document, Limits, Request, plain
from swarm.http.server import HttpServer
from swarm.monitoring.scrapes import TASK_METRICS, TASK_TARGETS
from swarm.v1.monitoring_pb2 import ScrapeRequest
from swarm.v1.monitoring_pb2_grpc import MetricsStub
from swarm.v1.types_pb2 import MonitoringKeys, Node

from orchestrator.api.nodes.agents import call_agent
from orchestrator.core.identity.monitoring import token_for_task_metrics
from orchestrator.core.store import Store, kinds
from orchestrator.prometheus import discovery
from orchestrator.prometheus.server import discovery_page
from orchestrator.prometheus.task_relay import TaskRelay

SCRAPE_TIMEOUT = 9.0  # seconds; Prometheus waits for 10
LIMITS = Limits(connections=256, response=SCRAPE_TIMEOUT + 1, idle=60.0)

type Channel = Callable[[Node], grpc.aio.Channel]


class MonitoringPort:
    def __init__(self, host: str, port: int, store: Store, *, to_agent: Channel, to_manager: Channel) -> None:
        """Tasks have only IPv4, so an IPv6 address as the `host` means all addresses, as 0.0.0.0 does."""
        self._host = "::" if (host == "0.0.0.0" or ":" in host) and socket.has_dualstack_ipv6() else host
        self._port = port
        self._store = store
        self._tasks = TaskRelay(store, to_agent)
        self._pages: dict[str, Page] = {
            **{path: discovery_page(store, targets) for path, targets in discovery.PAGES.items()},
            discovery.RELAYED[discovery.AGENT_JOB]: partial(self._relay, to_agent, lambda _: True),
            discovery.RELAYED[discovery.MANAGER_JOB]: partial(self._relay, to_manager, _is_manager),
        }

    async def run(self) -> None:
        """Follows the cluster's keys until cancelled. Raises InternalError if the port is taken."""
        with self._store.changes(kinds.CLUSTER) as watch:
            while True:
                keys = self._keys()
                server = HttpServer(self._handle, LIMITS)
                try:
                    if keys.token:
                        await server.start_socket(listen(self._host, self._port), _tls(keys))
                    while self._keys() == keys:
                        await watch.next()
                finally:
                    await server.stop()

    def _keys(self) -> MonitoringKeys:
        cluster = self._store.snapshot().cluster
        return MonitoringKeys() if cluster is None else cluster.monitoring

    async def _handle(self, request: Request) -> Document:
        keys = self._keys()  # a connection may outlive its keys
        if not keys.token:
            return plain("503 Service Unavailable", "monitoring is disabled")
        relay, own_token = request.headers.get("host", ""), token_for_task_metrics(keys).encode()
        pages = {**self._pages, "/sd/nodes": discovery_page(self._store, partial(discovery.nodes, relay=relay))}
        if not has_token(request, own_token):
            return await respond(request, pages, keys.token.encode())
        tasks = discovery_page(self._store, partial(discovery.relayed_tasks, relay=relay))
        return await respond(request, {**pages, TASK_TARGETS: tasks, TASK_METRICS: self._tasks.page}, own_token)

    async def _relay(self, channel: Channel, has_daemon: Callable[[Node], bool], query: Mapping[str, str]) -> Document:
        node = self._store.snapshot().nodes.get(query.get("node", ""))
        if node is None or not has_daemon(node):
            return plain("404 Not Found", "no such target; /sd/nodes lists the values of the parameter `node`")
        try:
            response = await call_agent(
                node, lambda node: MetricsStub(channel(node)).Scrape(ScrapeRequest(), timeout=SCRAPE_TIMEOUT)
            )
        except SwarmError as error:
            return plain("502 Bad Gateway", str(error))
        return Document(response.page, headers={"Content-Encoding": "gzip"})


def _is_manager(node: Node) -> bool:
    return bool(node.manager.address)


def _tls(keys: MonitoringKeys) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with os.fdopen(linux.memfd_create("monitoring"), "wb", buffering=0) as file:  # `ssl` reads keys only from files
        file.write(keys.key_pem + keys.certificate_pem)
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context
