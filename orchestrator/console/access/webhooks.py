"""Receives the webhooks of Git servers. The body is ignored, so all servers work alike: the leader only polls."""

from swarm.http.messages import Document, Request, plain
from swarm.specs.https.console import WEBHOOKS_PATH
from swarm.v1.sources_pb2 import TriggerPollRequest
from swarm.v1.sources_pb2_grpc import WebhooksStub

from orchestrator.console.access.browsers import Attempts
from orchestrator.console.access.managers import CALL_TIMEOUT, ManagerEndpoints


def is_webhook(request: Request) -> bool:
    return request.method == "POST" and request.path.startswith(WEBHOOKS_PATH)


async def trigger_poll(managers: ManagerEndpoints, attempts: Attempts, request: Request) -> Document:
    attempts.count(request)
    stack, _, token = request.path.removeprefix(WEBHOOKS_PATH).partition("/")
    asked = TriggerPollRequest(stack=stack, token=token)
    await managers.anonymous.call(lambda channel: WebhooksStub(channel).TriggerPoll, asked, timeout=CALL_TIMEOUT)
    async for _part in request.body:  # the sender would take a closed connection for a failure
        pass
    return plain("202 Accepted", "Accepted.")
