"""The leader's task that keeps only healthy proxies in the DNS records of the host names given with `--proxy-dns`.

It checks each proxy with an HTTP request, as a client would. The node's state would not be enough, because a proxy still
serves while the node's `swarmd` is down.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from ipaddress import ip_address

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.concurrency.timers import sleep_about
from swarm.network.addresses import join_address
from swarm.specs.https.proxies import HEALTH_CHECKER, HEALTH_PATH, PROXY_PORTS, is_proxy_node, public_addresses
from swarm.v1.acme_pb2 import AcmeJob, ProxyRecords
from swarm.v1.site_certificates_pb2 import SiteProblem

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Snapshot, Store, kinds
from orchestrator.core.store.rounds import Rounds
from orchestrator.features.https.keeper import AcmeClient, run_acme_client
from orchestrator.features.https.upkeep import acme_spec, dns_secret

log = logging.getLogger(__name__)

INTERVAL = 5.0  # seconds between two rounds of checks
TIMEOUT = 3.0  # seconds for a check
RESULTS_TO_DECIDE = 3  # equal results in a row that decide
REFRESH_PERIOD, RETRY_PERIOD = 600.0, 60.0  # seconds between two updates with the same addresses

type HealthCheckHistory = Mapping[str, Sequence[bool]]  # of the last checks, by address


def managed_dns_names(snapshot: Snapshot) -> Sequence[str]:
    """Returns the names whose DNS records the swarm manages.

    A swarm that was restored on a new host manages none until `swarm resume`, because the records may still lead to the
    original swarm."""
    cluster = snapshot.cluster
    return () if cluster is None or is_on_standby(cluster) else cluster.spec.proxy.dns_names


def desired_records(names: Sequence[str], results: HealthCheckHistory, known: Collection[str]) -> ProxyRecords:
    """Decides which addresses the DNS records should have, and which they should lose.

    `results` has the last health checks by proxy address. `known` has the addresses of current and recently removed
    nodes; those that belong to no proxy lose their records. If the checks of a proxy are too few or disagree, its record
    stays as it is."""
    healthy = [address for address, last in results.items() if last.count(True) >= RESULTS_TO_DECIDE]
    failed = [address for address, last in results.items() if last.count(False) >= RESULTS_TO_DECIDE]
    others = [address for address in known if address not in results]
    return ProxyRecords(names=names, healthy=sorted(healthy), unwanted=sorted([*failed, *others]))


async def is_proxy_healthy(address: str, port: int = PROXY_PORTS[0]) -> bool:
    from swarm.http import client

    url = f"http://{join_address(address, port)}{HEALTH_PATH}"
    try:
        async with asyncio.timeout(TIMEOUT):
            response = await client.fetch("GET", url, {"User-Agent": HEALTH_CHECKER}, max_body=1024)
    except client.HttpError, OSError:
        return False
    return response.status == 200 and response.body.strip() == b"ok"


@dataclass(eq=False)
class DnsRecordKeeper:
    """Keeps the DNS records of `--proxy-dns` up to date.

    `problems` gets an entry for each name whose last update has failed."""

    store: Store
    clock: Clock
    problems: dict[str, SiteProblem]
    _: KW_ONLY
    client: AcmeClient = run_acme_client
    check: Callable[[str], Awaitable[bool]] = is_proxy_healthy
    pause: Callable[[float], Awaitable[None]] = sleep_about

    async def run(self) -> None:
        """Checks the proxies and updates the records regularly, until cancelled."""
        results: HealthCheckHistory = {}
        known: set[str] = set()  # also of removed nodes, until their records are gone
        sent, due_at = AcmeJob(), 0.0
        self.problems.clear()
        rounds = Rounds(self.store, [kinds.CLUSTER], lambda cluster: cluster.spec.proxy.dns_names, INTERVAL, self.pause)
        while True:
            await rounds.wait()
            results = await self._check_proxies(results)
            if not (names := managed_dns_names(self.store.snapshot())):
                continue
            snapshot = self.store.snapshot()
            current = {address for node in snapshot.nodes for address in public_addresses(node)}
            known |= current
            job = _new_dns_job(snapshot, desired_records(names, results, known))
            if not job.records.healthy or (
                _was_requested_by_last_update(job, sent) and self.clock.monotonic() < due_at
            ):
                continue
            await self._update_records(job)
            sent, due_at = job, self.clock.monotonic() + (RETRY_PERIOD if self.problems else REFRESH_PERIOD)
            if not self.problems:
                # Without a healthy address of their family, records stay.
                families = {ip_address(address).version for address in job.records.healthy}
                known = current | {address for address in known if ip_address(address).version not in families}

    async def _check_proxies(self, before: HealthCheckHistory) -> HealthCheckHistory:
        """Checks each proxy once. Returns the latest results for each address, including those from `before`."""
        snapshot = self.store.snapshot()
        if not managed_dns_names(snapshot):
            return {}
        cluster = require_cluster(snapshot)
        addresses = sorted(
            {each for node in snapshot.nodes if is_proxy_node(cluster, node) for each in public_addresses(node)}
        )
        found = await asyncio.gather(*map(self.check, addresses))
        return {
            each: (*before.get(each, ()), now)[-RESULTS_TO_DECIDE:] for each, now in zip(addresses, found, strict=True)
        }

    async def _update_records(self, job: AcmeJob) -> None:
        try:
            found = {
                name: result.problem for name, result in (await self.client(job)).items() if result.HasField("problem")
            }
        except SwarmError as error:
            found = dict.fromkeys(job.records.names, SiteProblem(problem=str(error).rpartition("\n")[2]))
        for name, problem in found.items():
            log.warning("the DNS records of %s were not updated: %s", name, problem.problem)
        self.problems.clear()
        self.problems.update(found)


def _new_dns_job(snapshot: Snapshot, records: ProxyRecords) -> AcmeJob:
    secret = dns_secret(snapshot)
    return AcmeJob(spec=acme_spec(snapshot), dns_settings=secret.spec.data if secret else b"", records=records)


def _was_requested_by_last_update(job: AcmeJob, sent: AcmeJob) -> bool:
    """Whether the last update, `sent`, already asked the DNS provider for every change that `job` asks for.

    `job` may list fewer addresses than `sent`, so that a single failed health check causes no call to the provider."""
    new, old = job.records, sent.records
    is_same_target = (job.dns_settings, new.names) == (sent.dns_settings, old.names)
    return is_same_target and set(new.healthy) <= set(old.healthy) and set(new.unwanted) <= set(old.unwanted)
