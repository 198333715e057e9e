"""The checks that send requests from the user's machine: a published port, a route, and an update under requests."""

import asyncio
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from swarm.basics.errors import SwarmError
from swarm.basics.names import CHOSEN_PORTS
from swarm.host.tls import client_context
from swarm.http.client import HttpError, fetch
from swarm.network.addresses import join_address
from swarm.specs.https.proxies import ADDRESS_LABEL, THROWAWAY_ENDING, public_addresses
from swarm.v1 import control_pb2 as control
from swarm.v1.system_pb2 import DiagnoseRequest
from swarm.v1.system_pb2_grpc import SystemStub
from swarm.v1.types_pb2 import NODE_STATE_READY, Node

from orchestrator.cli.commands.system.acceptance.results import SWARM, Check, CheckOutcome, CheckResult, Problem
from orchestrator.cli.commands.system.acceptance.trial import TRANSFER, Trial
from orchestrator.stacks.states import has_outcome, has_served

PAUSE = 0.05  # seconds between two rounds of requests
STEADY = 20  # answers in a row; while a proxy reloads, its earlier process still refuses a new domain
_FIREWALLS = "the provider's firewall and in the host's own (`nft list ruleset`)"
_ADVICE = {
    Check.PORT: f"open the TCP ports {CHOSEN_PORTS[0]} to {CHOSEN_PORTS[1]}, or the one of --port, in {_FIREWALLS}",
    Check.ROUTE: f"open TCP port 443 in {_FIREWALLS}, and stop other programs that use it",
}
_TUNNELS = ". A failure of `tcp` on this node can also be the cause"
_PRIVATE = (
    ". If this machine cannot reach that address at all, run the command on a manager, or: "
    f"swarmctl node update --label-add {ADDRESS_LABEL}=PUBLIC-IP NODE"
)


@dataclass(frozen=True)
class Entrance:
    node: Node
    port: int
    tls: ssl.SSLContext | None = None


class TrialSite:
    """A web server on one node. It responds with the name of the stack and its version."""

    def __init__(self, trial: Trial, node: Node) -> None:
        self._trial, self._node = trial, node
        self._domain = trial.name + THROWAWAY_ENDING
        self._keys: dict[str, Any] = {}  # of the Compose service, as far as the managers have accepted them

    async def check(self) -> None:
        trial, plan = self._trial, self._trial.plan
        working = await self._check_entrances(Check.PORT, plan.entrances)
        if plan.proxies or plan.options.domain:  # proxies run only while there is a route
            working += await self._check_entrances(Check.ROUTE, plan.proxies)
        if working:
            advice = "look for overloaded hosts and lost packets with `swarmctl status`, and repeat"
            await trial.check(Check.UPDATE, None, self._update(working), advice)

    async def _deploy(self, version: int, added: dict[str, Any]) -> None:
        """Returns when the release has served."""
        trial = self._trial
        script = f"mkdir /www; echo {trial.name} {version} >/www/index.html; httpd -h /www"
        service = trial.service(self._node, script, **self._keys, **added)
        service["deploy"]["update_config"]["order"] = "start-first"
        number = await trial.deploy({"web": service})
        self._keys |= added
        async for release in trial.stream(
            lambda stub: stub.WatchRelease, control.WatchReleaseRequest(stack=trial.name, number=number), 2
        ):
            if has_outcome(release) and not has_served(release):
                raise Problem(f"the web server on {trial.plan.label(self._node)} did not start: {release.error}")

    async def _open(self, check: Check) -> tuple[int, ssl.SSLContext | None]:
        trial = self._trial
        if check == Check.PORT:
            port = trial.plan.options.port
            await self._deploy(1, {"ports": [f"{port}:80" if port else "80"]})
            return (await trial.stored("web")).published_ports[0].published_port, None
        await self._deploy(1, {"x-domains": [f"{self._domain},port=80"]})
        authority = await trial.call(lambda stub: stub.GetSiteAuthority, control.GetSiteAuthorityRequest())
        return 443, client_context(pem=authority.certificate_pem.decode())

    async def _check_entrances(self, check: Check, nodes: Sequence[Node]) -> list[Entrance]:
        """Checks the entrance on each ready node, and returns those that work."""
        trial = self._trial
        try:
            port, tls = await self._open(check)
        except (Problem, SwarmError) as error:
            names = [trial.plan.label(node) for node in nodes] or [SWARM]
            trial.results += [CheckResult(check, name, CheckOutcome.NOT_CHECKED, str(error)) for name in names]
            return []

        async def works(entrance: Entrance) -> bool:
            advice = _ADVICE[check] + _TUNNELS + ("" if public_addresses(entrance.node) else _PRIVATE)
            return await trial.check(check, entrance.node, self._reach(entrance), advice)

        entrances = [Entrance(node, port, tls) for node in nodes if node.status.state == NODE_STATE_READY]
        passed = await asyncio.gather(*map(works, entrances))
        return [entrance for entrance, has_passed in zip(entrances, passed, strict=True) if has_passed]

    async def _reach(self, entrance: Entrance) -> None:
        """Requests the site at an entrance until it answers steadily.

        Raises Problem, with the remedy if the node's own firewall is the cause."""
        trial = self._trial

        async def answer_steadily() -> None:
            for _ in range(STEADY):
                await self._get(entrance)
                await asyncio.sleep(PAUSE)

        try:
            await trial.until(answer_steadily, 1 / 3)
        except Problem as problem:
            request = DiagnoseRequest(nodes=[entrance.node.id], unreachable_port=entrance.port)
            with suppress(SwarmError):
                said = await trial.managers.call(lambda channel: SystemStub(channel).Diagnose, request, trial.timeout)
                if cause := next((each for each in said.findings if each.type == "prerouting"), None):
                    raise Problem(f"{problem}; the host {cause.problem}", cause.advice) from problem
            raise

    async def _get(self, entrance: Entrance) -> str:
        """The version that responds. Raises Problem."""
        address = join_address(self._trial.plan.address_of(entrance.node), entrance.port)
        url = f"{'https' if entrance.tls else 'http'}://{address}/"
        try:
            async with asyncio.timeout(self._trial.timeout / 6):
                response = await fetch(
                    "GET", url, {"Host": self._domain}, max_body=1 << 20, tls=entrance.tls, tls_name=self._domain
                )
        except (HttpError, TimeoutError) as error:
            raise Problem(f"this machine gets no response from {address}: {str(error) or 'timed out'}") from error
        name, _, version = response.body.decode(errors="replace").strip().partition(" ")
        if name != self._trial.name:
            raise Problem(f"{address} responds with {response.status}, but not from the service")
        return version

    async def _update(self, entrances: Sequence[Entrance]) -> None:
        async def version_at(entrance: Entrance) -> str:
            try:
                return await self._get(entrance)
            except Problem as problem:
                raise Problem(f"a request to {self._trial.plan.label(entrance.node)} was lost; {problem}") from problem

        update = asyncio.create_task(self._deploy(2, {}))
        try:
            while not update.done():
                await asyncio.gather(asyncio.sleep(PAUSE), *map(version_at, entrances))
            await update
        finally:
            update.cancel()
        for entrance in entrances:
            if await version_at(entrance) != "2":
                raise Problem(f"{self._trial.plan.label(entrance.node)} still serves the old version")


async def order_certificate(trial: Trial) -> None:
    request = control.TestSiteCertificateRequest(domain=trial.plan.options.domain)
    found = await trial.call(lambda stub: stub.TestSiteCertificate, request, TRANSFER)
    if found.problem:
        raise Problem(f"{request.domain}: {found.problem}", found.advice)
