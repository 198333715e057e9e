"""The leader's task that issues and renews the certificates of routes.

It carries out the decisions of the modules upkeep.py and orders.py. A *check* tests that a domain's DNS records lead to
this swarm, and an *order* asks the ACME authority for a certificate. The ACME client does both in a child process, which
takes an `AcmeJob`.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass
from functools import partial

from swarm.basics.clock import Clock
from swarm.basics.errors import Conflict, SwarmError
from swarm.basics.ids import IdSource
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.host.process import run
from swarm.host.python import python
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult, AcmeResults
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteProblem

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store import Change, Snapshot, Store, Transactions, Update, copy_of, kinds
from orchestrator.features.https import internal_ca, orders
from orchestrator.features.https.issuers import acme_directory_url
from orchestrator.features.https.upkeep import acme_spec, dns_secret, reconcile_certificates

log = logging.getLogger(__name__)

PAUSE = 0.1  # seconds between two passes, however often services change
PERIOD = 30.0  # seconds between two passes if nothing changes
BUSY_PERIOD = 1.0  # the same while a job runs or a check fails
WRITE_DELAY = 5.0  # seconds after a write that failed
MAX_ORDERS = 2  # at a time; each is a process of about 60 MiB
MAX_CHECKS = 64  # domains in one process
CHECK_TIMEOUT = 600.0  # seconds
ORDER_TIMEOUT = 2700.0  # seconds; a DNS provider may take 30 minutes

type AcmeClient = Callable[
    [AcmeJob], Awaitable[Mapping[str, AcmeResult]]
]  # the results are by domain; raises SwarmError


async def run_acme_client(job: AcmeJob) -> Mapping[str, AcmeResult]:
    """Runs the ACME client for one job in a child process, and returns its results by domain.

    Inside the manager, the client's libraries would block the event loop, and their memory would never be freed."""
    command = python("-m", "orchestrator.features.https.client")
    timeout = ORDER_TIMEOUT if job.order else CHECK_TIMEOUT
    return AcmeResults.FromString((await run(command, stdin=job.SerializeToString(), timeout=timeout)).stdout).domains


def new_acme_job(snapshot: Snapshot, directory: str, *, order: bool) -> AcmeJob:
    """Returns a job for the ACME client with the swarm's settings and account. The caller adds the domains."""
    keys, secret = require_cluster(snapshot).site_keys, dns_secret(snapshot)
    job = AcmeJob(spec=acme_spec(snapshot), order=order, account_key_pem=keys.acme_key_pem)
    job.spec.directory, job.thumbprint = directory, keys.acme_thumbprint
    job.dns_settings = secret.spec.data if secret else b""
    return job


@dataclass(eq=False)
class CertificateKeeper:
    store: Store
    transactions: Transactions
    _: KW_ONLY
    clock: Clock
    ids: IdSource
    in_lab: bool
    client: AcmeClient = run_acme_client

    async def run(self) -> None:
        """Checks domains and orders their certificates, until cancelled."""
        checked: dict[str, float] = {}
        checking: asyncio.Task[None] | None = None
        ordering: dict[str, asyncio.Task[None]] = {}
        with self.store.changes(kinds.CLUSTER, kinds.SERVICE, kinds.SECRET, kinds.SITE_CERTIFICATE) as watch:
            async with asyncio.TaskGroup() as group:
                while True:
                    await self._retry_write(self._create_ca_and_reconcile_certificates)
                    ordering = {domain: task for domain, task in ordering.items() if not task.done()}
                    due = orders.due_domains(self.store.snapshot(), checked, ordering, self.clock.wall())
                    if due.checks and (checking is None or checking.done()):
                        checking = group.create_task(self._check_domains(due.checks[:MAX_CHECKS], checked))
                    for domain in due.orders:
                        if len(ordering) < MAX_ORDERS and (
                            job := await self._retry_write(partial(self._begin_order, domain))
                        ):
                            ordering[domain] = group.create_task(self._order_certificate(job))
                    is_busy = bool(ordering or due.checks) or self._has_failed_checks()
                    await watch.next_within(BUSY_PERIOD if is_busy else PERIOD)
                    await asyncio.sleep(PAUSE)

    def _has_failed_checks(self) -> bool:
        return any(
            each.in_use and each.HasField("check") for each in self.store.snapshot().table(kinds.SITE_CERTIFICATE)
        )

    def _directory_url(self, snapshot: Snapshot) -> str:
        return acme_directory_url(acme_spec(snapshot), in_lab=self.in_lab)

    @staticmethod
    async def _retry_write[T](write: Callable[[], Awaitable[T]]) -> T:
        """Repeats `write` until it succeeds.

        Raising the error would restart all loops of the leader, and could lose a certificate that was just issued."""
        while True:
            try:
                return await write()
            except Conflict:
                await asyncio.sleep(PAUSE)
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("could not store the certificates of routes, and will retry: %s", error)
                await asyncio.sleep(WRITE_DELAY)

    async def _create_ca_and_reconcile_certificates(self) -> None:
        """Creates the internal CA if it is missing, and stores the certificate changes that need no ACME authority.

        A swarm that never had a route gets no keys."""
        snapshot = self.store.snapshot()
        if services_with_routes(snapshot) or snapshot.table(kinds.SITE_CERTIFICATE):
            await self.transactions.update(
                lambda newest: internal_ca.changes_to_create_missing_keys(newest, self.clock.wall())
            )
            await self.transactions.commit_in_parts(
                await asyncio.to_thread(self._decide_certificate_changes, self.store.snapshot())
            )

    def _decide_certificate_changes(self, snapshot: Snapshot) -> list[Change]:
        now = self.clock.wall()
        sign = partial(internal_ca.issue_certificates, require_cluster(snapshot).site_keys, now=now)
        return reconcile_certificates(snapshot, self._directory_url(snapshot), now, sign=sign, ids=self.ids)

    def _new_job_for(self, domains: Iterable[str], *, order: bool) -> AcmeJob:
        """Returns a job for the ACME client that checks or orders these domains.

        It leaves out the domains whose issuer is no longer the swarm's authority, so the client never calls another
        authority."""
        snapshot = self.store.snapshot()
        job = new_acme_job(snapshot, self._directory_url(snapshot), order=order)
        for each in map(snapshot.table(kinds.SITE_CERTIFICATE).by_name, domains):
            if each is not None and each.wanted_issuer == job.spec.directory:
                may_ask = each.issuer == job.spec.directory and not each.HasField("failure")
                job.chains[each.spec.name] = each.chain_pem if may_ask else b""
        return job

    async def _check_domains(self, domains: list[str], checked: dict[str, float]) -> None:
        began, job = self.clock.wall(), self._new_job_for(domains, order=False)
        await self._run_job_and_store_results(job, orders.record_check_result)
        checked.update(dict.fromkeys(job.chains, began))

    async def _begin_order(self, domain: str) -> AcmeJob | None:
        """Stores a new order for the domain, and returns its job for the ACME client.

        Returns None if a rate limit delays the order, or if the domain no longer uses the swarm's ACME authority."""
        snapshot, job = self.store.snapshot(), self._new_job_for([domain], order=True)
        if not job.chains:
            return None
        changed = copy_of(snapshot.table(kinds.SITE_CERTIFICATE).named(domain)[0])
        is_allowed = orders.try_to_begin_order(snapshot, changed, self.clock.wall())
        await self.transactions.commit([Update(changed)])
        return job if is_allowed else None

    async def _order_certificate(self, job: AcmeJob) -> None:
        for domain, result in (await self._run_job_and_store_results(job, orders.record_order_result)).items():
            if result.HasField("issued"):
                log.info("the ACME authority has issued a TLS certificate for %s", domain)
            else:
                log.warning("the order of a certificate for %s failed: %s", domain, result.problem.problem)

    async def _run_job_and_store_results(
        self, job: AcmeJob, apply: Callable[[SiteCertificate, AcmeResult, float], None]
    ) -> Mapping[str, AcmeResult]:
        """Runs the ACME client, and returns its results by domain.

        `apply` writes each result into the domain's certificate, which is then stored. A domain whose issuer has changed
        meanwhile is skipped."""
        try:
            results = await self.client(job) if job.chains else {}
        except SwarmError as error:
            problem = SiteProblem(kind=orders.ORDER_FAILED, problem=str(error).rpartition("\n")[2])
            results = dict.fromkeys(job.chains, AcmeResult(problem=problem))

        def decide(snapshot: Snapshot) -> list[Change]:
            changes: list[Change] = []
            for domain, result in results.items():
                stored = snapshot.table(kinds.SITE_CERTIFICATE).by_name(domain)
                if stored is not None and stored.wanted_issuer == job.spec.directory:
                    changed = copy_of(stored)
                    apply(changed, result, self.clock.wall())
                    changes += [Update(changed)] if changed != stored else []
            return changes

        await self._retry_write(partial(self.transactions.update, decide))
        return results
