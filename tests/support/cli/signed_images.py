"""Gives the swarm of `releases` an agent that checks signatures."""

from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import PermissionDenied
from swarm.specs.images.trust import signer_of_key
from swarm.v1.trust_pb2 import Verification

from tests.support.cli.releases import SilentAgent, Swarm
from tests.support.images.signing import Key

DENIED, KEY = PermissionDenied.exit_code, Key().pem
CREATE = "service create -q --update-monitor 1ms --rollback-monitor 1ms --name"


def digest_of(image: str) -> str:
    return f"sha256:{sha256(image.encode()).hexdigest()}"


class Agent(SilentAgent):
    """KEY has signed `app:2` and `app:3`."""

    def __init__(self, key: Path) -> None:
        self.key, self.is_offline = key, False

    def unary_unary(self, path: str, **_: Any) -> Any:
        return self._verify if path.endswith("VerifySignatures") else super().unary_unary(path)

    async def _verify(self, request: Any, **_: Any) -> Verification:
        digest = request.reference.partition("@")[2] or digest_of(request.reference)
        if self.is_offline:
            return Verification(result=Verification.RESULT_UNREACHABLE)
        if digest not in (digest_of("app:2"), digest_of("app:3")):
            return Verification(result=Verification.RESULT_UNSIGNED, digest=digest)
        if KEY not in request.rule.keys:
            return Verification(result=Verification.RESULT_WRONG_SIGNER, digest=digest)
        return Verification(result=Verification.RESULT_SIGNED, digest=digest, signer=signer_of_key(KEY))


@pytest.fixture
def agent(swarm: Swarm, tmp_path: Path) -> Agent:
    made: Any = Agent(tmp_path / "cosign.pub")
    made.key.write_text(KEY)
    swarm.api.service.agent_channel = lambda _: made
    swarm.api.images |= {image: digest_of(image) for image in ("app:1", "app:2", "app:3")}
    return made
