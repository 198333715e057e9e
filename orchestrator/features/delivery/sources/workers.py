"""Starts the sandboxed processes that poll a Git repository and deploy its files.

A *workspace* is the file system that holds the checkout. `known_commit` is the commit that the last poll found.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

from swarm.basics.clock import Clock
from swarm.basics.errors import DeadlineExceeded, ResourceExhausted
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import linux
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role
from swarm.text.escaping import visible
from swarm.v1.sources_pb2 import Source, SourceSpec

from orchestrator.core.identity.authority import Subject
from orchestrator.core.identity.signing import sign
from orchestrator.core.store import Store
from orchestrator.core.teams.sources import user_name_of_source
from orchestrator.features.delivery.sources.container import ONLY_FILES
from orchestrator.features.delivery.sources.repository import PollResult, poll
from orchestrator.features.delivery.sources.sandbox import MountedWorkspace, Sandbox
from orchestrator.features.delivery.sources.workspace import SourceWorkspace

DEPLOY_TIMEOUT = 3600.0  # seconds for all builds; also the validity of the certificate
LOG_PERIOD = 2.0  # seconds between two writes of a growing log
MAX_ERROR_BYTES = 8 << 10

type OnLog = Callable[[str, int], Awaitable[object]]  # gets the end of the output, and the number of bytes before it


class SourceProcesses(Protocol):
    async def poll(self, source: Source, known_commit: str, workspace: SourceWorkspace | None) -> PollResult:
        """Polls the repository, and checks a new commit out into `workspace`. Without a workspace, it only finds the newest
        commit."""

    async def deploy(
        self, source: Source, deployment_id: str, workspace: SourceWorkspace, on_log: OnLog
    ) -> tuple[int, str]:
        """Deploys the files in the workspace. Returns the exit code of `stack deploy`, and its error message, if any."""


@dataclass
class SandboxedSourceProcesses:
    """Polls and deploys in sandboxes. `cluster_port` returns this manager's own address."""

    store: Store
    clock: Clock
    cluster_port: Callable[[], tuple[str, int]]

    async def poll(self, source: Source, known_commit: str, workspace: SourceWorkspace | None) -> PollResult:
        return await poll(self.store.snapshot(), source, known_commit, workspace)

    async def deploy(
        self, source: Source, deployment_id: str, workspace: SourceWorkspace, on_log: OnLog
    ) -> tuple[int, str]:
        address, port = self.cluster_port()
        sandbox = Sandbox("127.0.0.1", port, [address], MountedWorkspace(await workspace.ensure_mounted(), ONLY_FILES))
        job = {
            "manager": f"{sandbox.host}:{port}",
            "tls": await self._issue_client_certificate(source, deployment_id),
            "arguments": list(_deploy_arguments(source.spec)),
            "variables": dict(source.spec.variables),
        }
        with os.fdopen(linux.memfd_create("error"), "rb") as errors:
            files = {"error": errors.fileno()}
            process = asyncio.create_task(sandbox.run("orchestrator.cli.unattended", job, files, DEPLOY_TIMEOUT))
            try:
                is_done = False
                while not is_done:
                    await asyncio.wait({process}, timeout=LOG_PERIOD)
                    is_done = process.done()
                    await on_log(sandbox.output.decode(errors="ignore"), sandbox.skipped)
                code, error = process.result(), os.pread(errors.fileno(), MAX_ERROR_BYTES, 0).decode(errors="ignore")
            except (DeadlineExceeded, ResourceExhausted) as failure:
                code, error = failure.exit_code, str(failure)
            finally:
                await cancel_and_wait(process)
        return code, visible(error or f"`stack deploy` exited with code {code} on the leader") if code else ""

    async def _issue_client_certificate(self, source: Source, deployment_id: str) -> list[str]:
        """Issues a short-lived client certificate for one deployment.

        Returns the key, the chain and the CA, as `TlsMaterial` takes them."""
        snapshot, made = self.store.snapshot(), new_key_and_request(user_name_of_source(source))
        assert snapshot.cluster is not None
        subject = Subject(user_name_of_source(source), Role.USER, session=f"{deployment_id}.{snapshot.index}")
        chain = await sign(snapshot.cluster, made.csr_pem, subject, now=self.clock.wall(), validity=DEPLOY_TIMEOUT)
        return [each.decode() for each in (made.key_pem, chain, snapshot.cluster.ca.certificate_pem)]


def _deploy_arguments(spec: SourceSpec) -> Iterator[str]:
    yield from ("stack", "deploy", "--detach")
    yield from (f"--compose-file={name}" for name in spec.files)
    yield from (f"--profile={name}" for name in spec.profiles)
    if spec.prune:
        yield "--prune"
    if spec.HasField("images"):  # otherwise a push would skip the minimum age, and bring back a digest that failed
        yield "--resolve-image=changed"
    yield from ("--", spec.name)
