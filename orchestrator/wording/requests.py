"""The requests of a stack in words."""

from swarm.v1.stacks_pb2 import StackRequest

from orchestrator.stacks.states import approval_advice
from orchestrator.wording import words

FAILED = (StackRequest.STAGE_FAILED, StackRequest.STAGE_ROLLED_BACK)


def trigger_of(request: StackRequest) -> str:
    return words.enum_word(StackRequest.Trigger.DESCRIPTOR, request.trigger)


def stage_of(request: StackRequest) -> str:
    return words.enum_word(StackRequest.Stage.DESCRIPTOR, request.stage).replace("-", " ")


def request_lines(stack: str, request: StackRequest) -> list[str]:
    lines = [f"Request {request.number} ({stage_of(request)}): {request.detail}".removesuffix(": ")]
    if request.stage == StackRequest.STAGE_WAITING:
        lines.append(f"  {approval_advice(stack, request.number)}")
    return lines
