"""Verifies images: for this host's manager, and for standalone containers, which the managers never see."""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.errors import NotFound, SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable, operations
from swarm.specs.images.references import pin_to_digest
from swarm.specs.images.trust import EVERY_IMAGE, enforce, is_signed, rule_for
from swarm.v1.trust_pb2 import TrustRules, TrustRuleSpec, Verification

from agent.images.signatures.finding import Signature

log = logging.getLogger(__name__)

FILE = "trust-rules"
MAX_CHECKING = 2  # processes at the same time
MAX_REASON = 300  # characters
type Fetch = Callable[
    [str, str], Awaitable[tuple[str, list[Signature]]]
]  # reference and credentials → digest and signatures


class Verifier:
    """Keeps the swarm's rules on the disk, so that they also hold after a restart without managers."""

    def __init__(self, state: Path, fetch: Fetch, default_registry: Callable[[], str]) -> None:
        self._file, self._fetch, self._default_registry = state / FILE, fetch, default_registry
        self._checking = asyncio.Semaphore(MAX_CHECKING)
        self._rules = TrustRules()
        try:
            self._rules = TrustRules.FromString(self._file.read_bytes())
        except FileNotFoundError:
            pass
        except (OSError, DecodeError) as error:
            log.error("no trust rules hold until a manager sends them: %s: %s", self._file, error)

    async def use(self, rules: TrustRules) -> None:
        if rules == self._rules:
            return
        self._rules.CopyFrom(rules)
        try:
            if rules.rules:
                await run_shielded(asyncio.to_thread(durable.write_atomically, self._file, rules.SerializeToString()))
            else:
                await run_shielded(asyncio.to_thread(durable.remove, self._file))
        except OSError as error:
            log.error("the trust rules cannot be saved for the next start: %s", error)

    async def verify(self, reference: str, auth: str, rule: TrustRuleSpec) -> Verification:
        """Checks the image's signatures against a rule. Raises NotFound if the registry lacks the tag."""
        from google.protobuf.json_format import MessageToDict, ParseDict  # most nodes never verify

        try:
            digest, signatures = await self._fetch(reference, auth)
        except NotFound:
            raise
        except SwarmError as error:
            reason = re.sub(r"^image \S+: (the registry cannot be reached: )?|; try again later$", "", str(error))
            return Verification(result=Verification.RESULT_UNREACHABLE, detail=reason[:MAX_REASON])
        if not signatures:
            return Verification(result=Verification.RESULT_UNSIGNED, digest=digest)
        async with self._checking:
            values = {"rule": MessageToDict(rule), "digest": digest, "signatures": signatures}
            return ParseDict(dict(await operations.call(f"{__package__}.checking", "check", values)), Verification())

    async def admit(self, reference: str, image_id: str, names: Sequence[str], digests: Sequence[str]) -> list[str]:
        """Verifies the stored image that `reference` means. Returns warnings. Raises PermissionDenied."""
        rules, warnings = self._rules.rules, []
        is_id = image_id.removeprefix("sha256:").startswith(reference.removeprefix("sha256:"))
        names = names if is_id else (reference,)
        if rules:
            for name in names:
                if rule := rule_for(rules, name, self._default_registry()):
                    warnings += enforce(rule, name, await self._verify_stored(name, digests, rule))
        for each in rules:
            if each.name == EVERY_IMAGE and not names:
                warnings += enforce(each, reference, Verification(result=Verification.RESULT_UNSIGNED))
        return warnings

    async def _verify_stored(self, name: str, digests: Sequence[str], rule: TrustRuleSpec) -> Verification:
        """Verifies a stored image by its own digests, because the registry's tag may mean another image."""
        worst = Verification(result=Verification.RESULT_UNSIGNED)
        for digest in digests:
            found = await self.verify(pin_to_digest(name, digest), "", rule)
            if is_signed(found) or found.result == Verification.RESULT_UNREACHABLE:
                return found
            if found.result == Verification.RESULT_WRONG_SIGNER or worst.result == Verification.RESULT_UNSIGNED:
                worst = found
        with suppress(NotFound):
            if is_signed(await self.verify(name, "", rule)):
                return Verification(result=Verification.RESULT_NOT_PULLED)
        return worst
