"""The registry that short names of images lead to."""

from __future__ import annotations

from orchestrator.docker_api.call import Call
from orchestrator.docker_api.remote import state_of


async def default_registry(call: Call) -> str:
    """Empty: Docker Hub."""
    return (await state_of(call.node)).default_registry
