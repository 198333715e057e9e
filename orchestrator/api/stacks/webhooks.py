"""The gRPC service `Webhooks`, which the console calls for a Git server."""

from collections.abc import Callable
from dataclasses import dataclass

from swarm.rpc.servers import RpcServer
from swarm.v1.sources_pb2 import TriggerPollRequest, TriggerPollResponse
from swarm.v1.sources_pb2_grpc import WebhooksServicer, add_WebhooksServicer_to_server

from orchestrator.api.calls import Context
from orchestrator.api.forwarding.forwarder import Forwarder


@dataclass
class WebhooksService(WebhooksServicer):
    trigger: Callable[[str, str], None]  # takes the stack and the token

    def register(self, server: RpcServer, forwarder: Forwarder) -> None:
        forwarder.register(server, add_WebhooksServicer_to_server, self)

    async def TriggerPoll(self, request: TriggerPollRequest, context: Context) -> TriggerPollResponse:
        self.trigger(request.stack, request.token)
        return TriggerPollResponse()
