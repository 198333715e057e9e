"""Has this host's agent verify images, and stores the results. `orchestrator.core.images.trust` decides by them."""

import logging
from collections.abc import Collection, Iterable

import grpc
from google.protobuf.message import Message
from swarm.basics.clock import seconds_of
from swarm.basics.errors import NotFound, SwarmError, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.specs.images.references import parse_image_reference, pin_to_digest, registry_of, split_reference
from swarm.specs.images.trust import enforce, is_signed
from swarm.v1 import trust_pb2
from swarm.v1.node_pb2_grpc import ImagesStub
from swarm.v1.trust_pb2 import TrustRuleSpec, Verification, VerifiedImage
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.api.calls import Calls, Context, Decide
from orchestrator.api.credentials import own_auth
from orchestrator.api.images.resolving import find_own
from orchestrator.core.images import trust
from orchestrator.core.images.catalog import default_registry
from orchestrator.core.images.trust import ImageUse
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.store import Change, Create, Remove, Snapshot, Update, kinds
from orchestrator.core.store.threads import run_scan_in_thread_if_large

log = logging.getLogger(__name__)

VERIFY_TIMEOUT = 45.0  # seconds for the agent
RECHECK, RETRY = 3600.0, 60.0  # seconds until a violation is verified again; the second if its registry was unreachable
KEEP_UNUSED = 3600.0  # seconds for which the result for an image stays that nothing needs


class TrustCalls(Calls):
    """A part of `ControlService`."""

    async def VerifyImage(
        self, request: trust_pb2.VerifyImageRequest, context: Context
    ) -> trust_pb2.VerifyImageResponse:
        snapshot, use = await self._read(), ImageUse(request.image, parse_image_reference(request.image).digest)
        rule = trust.trust_rule_for(snapshot, use.image)
        if rule is None:
            raise NotFound(f'no trust rule covers the image "{use.image}"; add one with `swarmctl trust add`')
        if await find_own(snapshot, use.image, use.digest, self.agent_channel, self.clock.wall()):
            found = Verification(result=Verification.RESULT_OWN_IMAGE)
        elif (found := await self._verify(use, rule)).digest:
            await self._remember(use._replace(digest=found.digest), found)
        return trust_pb2.VerifyImageResponse(rule=rule, verification=found)

    async def _admit_images(
        self, uses: Iterable[ImageUse], login: LoginSpec | None = None, silent: Collection[str] = ()
    ) -> list[str]:
        """Verifies the images that are not known to be signed. Returns warnings. Raises PermissionDenied.

        The look-ups of the `silent` references have just timed out. The client would not wait for a second timeout."""
        warnings = []
        for use, rule, known in trust.find_trust_violations(self.store.snapshot(), uses):
            found = known
            if use.image in silent or f"{use.image}@{use.digest}" in silent:
                found = Verification(result=Verification.RESULT_UNREACHABLE, detail="no answer")
            elif use.is_verifiable:
                found = await self._verify(use, rule, login)
                if is_signed(found) or rule.warn:
                    await self._remember(use, found)
            elif not rule.warn and (not use.in_swarm or split_reference(use.image).registry):
                by_tag = await self._verify(use._replace(digest=""), rule, login)  # may say why it has no digest
                found = known if is_signed(by_tag) else by_tag
            warnings += enforce(rule, use.image, found)
        return warnings

    async def _admit_changes(self, request_id: str, decide: Decide, *, about: Message | None = None) -> list[str]:
        """Like `_admit_images`, for a request that takes its images from the store, as a rollback does."""
        snapshot = self.store.snapshot()
        if not trust.has_trust_rules(snapshot) or self.store.written_by(request_id) is not None:
            return []
        return await self._admit_images(
            trust.images_added_by_changes(snapshot, await run_scan_in_thread_if_large(snapshot, decide, about=about))
        )

    async def verify_needed_images(self) -> None:
        """Verifies what was deployed before its rule, for `status` and for automatic rollbacks. Runs until cancelled."""
        due: dict[str, float] = {}  # by the id of a VerifiedImage
        with self.store.changes(kinds.TRUST_RULE) as watch:
            while True:
                try:
                    await self._verify_due(due)
                except SwarmError as error:
                    log.warning("images are verified later: %s", error)
                if await watch.next_within(RETRY):
                    due.clear()

    async def _verify_due(self, due: dict[str, float]) -> None:
        violations, unused = await run_scan_in_thread_if_large(self.store.snapshot(), self._survey)
        await self.transactions.commit_in_parts(unused)
        for id_ in due.keys() - violations.keys():
            del due[id_]
        for id_, use in violations.items():
            if due.get(id_, 0.0) <= self.clock.monotonic() and (
                rule := trust.trust_rule_for(self.store.snapshot(), use.image)
            ):
                await self._remember(use, found := await self._verify(use, rule))
                due[id_] = self.clock.monotonic() + (RECHECK if found.digest else RETRY)

    def _survey(self, snapshot: Snapshot) -> tuple[dict[str, ImageUse], list[Change]]:
        """The images to verify, and the removals of unused results."""
        uses = (
            [use for use in trust.running_and_rollback_images(snapshot) if use.is_verifiable]
            if trust.has_trust_rules(snapshot)
            else []
        )
        needed, oldest = {trust.verification_id(snapshot, use) for use in uses}, self.clock.wall() - KEEP_UNUSED
        return {
            trust.verification_id(snapshot, use): use for use, _, _ in trust.find_trust_violations(snapshot, uses)
        }, [
            Remove(kinds.VERIFIED_IMAGE, each.id)
            for each in snapshot.table(kinds.VERIFIED_IMAGE)
            if each.id not in needed
            and (not trust.has_trust_rules(snapshot) or seconds_of(each.meta.updated_at) < oldest)
        ]

    async def _verify(self, use: ImageUse, rule: TrustRuleSpec, login: LoginSpec | None = None) -> Verification:
        snapshot = self.store.snapshot()
        registry = registry_of(use.image, default_registry(snapshot))
        request = trust_pb2.VerifySignaturesRequest(
            reference=pin_to_digest(use.image, use.digest),
            registry_auth=own_auth(snapshot, use.service_id, login or LoginSpec(), registry),
            rule=rule,
        )
        agent = ImagesStub(self.agent_channel(find_node(snapshot, self.node_id)))
        try:
            return await agent.VerifySignatures(request, timeout=VERIFY_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            failure = from_rpc(error, "the agent of the leader's host")
            if isinstance(failure, NotFound):
                raise failure from error
            return Verification(detail=str(failure))

    async def _remember(self, use: ImageUse, found: Verification) -> None:
        def decide(snapshot: Snapshot) -> list[Change]:
            id_ = trust.verification_id(snapshot, use)
            stored = snapshot.table(kinds.VERIFIED_IMAGE).get(id_)
            if stored is None:
                return [Create(VerifiedImage(id=id_, verification=found))]
            if stored.verification == found or not (found.digest or any(trust.find_trust_violations(snapshot, [use]))):
                return []  # a failure to ask does not undo what another call has verified meanwhile
            return [Update(VerifiedImage(id=id_, meta=stored.meta, verification=found))]

        await self.transactions.update(decide)
