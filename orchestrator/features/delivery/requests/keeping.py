"""The leader's loop that stores the stage, such as RELEASING or FAILED, of each unfinished deployment or rollback request.

The stage follows from the request's rehearsal or release. It is stored so that it is still known after those are removed.
"""

import asyncio
from contextlib import suppress

from swarm.basics.errors import Conflict, NotFound, OutcomeUnknown, Unavailable

from orchestrator.core.store import kinds
from orchestrator.features.delivery.releases.runner import IDLE_PAUSE, ReleaseRunner
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.stacks.states import OPEN_STAGES


async def keep_request_stages_current(runner: ReleaseRunner) -> None:
    """Stores the current stage of each open request when releases, stacks or sources change. Runs until cancelled.

    Readers need not wait for this loop, because a `RequestLedger` computes the current stages itself."""
    with runner.store.changes(kinds.RELEASE, kinds.STACK, kinds.SOURCE) as watch:
        async for _ in watch:
            for stack in runner.store.snapshot().table(kinds.STACK):
                if any(each.stage in OPEN_STAGES for each in stack.requests):
                    async with runner.writing:
                        with suppress(Conflict, NotFound, OutcomeUnknown, Unavailable):  # the next round repeats it
                            await runner.commit(
                                RequestLedger(runner.store.snapshot(), stack.spec.name).commits(runner.ids)
                            )
            await asyncio.sleep(IDLE_PAUSE)
