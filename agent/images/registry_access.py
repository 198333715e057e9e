"""Gives the registry client what this node knows: the host's configuration, the credentials, and the node's certificate."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING

from swarm.basics.errors import PermissionDenied
from swarm.host.process import run
from swarm.identity.peers import TlsFiles
from swarm.specs.images.references import ImageReference
from swarm.v1.types_pb2 import LoginSpec

from agent.images.messages import explain_login
from agent.images.registry.credentials import check_auth
from agent.images.registry.sources import PullSource, needs_buildah, sources_of
from agent.images.storage.directory import Storage

if TYPE_CHECKING:
    from agent.images.registry.client import Client
    from agent.images.registry.lookups import FindLogin, Registries

LOGIN_TIMEOUT = 20.0  # seconds for buildah


class RegistryAccess:
    """`tls` is the node's certificate, which only the default registry gets."""

    def __init__(self, storage: Storage, tls: TlsFiles) -> None:
        self._storage, self._buildah, self._tls = storage, storage.buildah, tls

    @cached_property
    def registries(self) -> Registries:
        from agent.images.registry.lookups import Registries  # not all nodes need it

        return Registries()

    def needs_buildah(self) -> bool:
        """Whether buildah must make this host's logins, pulls and pushes."""
        return needs_buildah(self._buildah.host_registries())

    def to(self, wanted: ImageReference, auth: str) -> tuple[Sequence[PullSource], FindLogin, TlsFiles | None]:
        """The arguments of most methods of `Registries`. Raises FailedPrecondition if this host blocks the registry."""
        tls = self._tls if wanted.registry == self._buildah.default_registry and self._tls.are_stored() else None

        async def find_login(reference: ImageReference) -> LoginSpec | None:
            if auth and reference.registry == wanted.registry:
                username, password = check_auth(auth)
                return LoginSpec(username=username, password=password)
            return await self._storage.logins.find(reference.registry, reference.path)

        return sources_of(wanted, self._buildah.host_registries()), find_login, tls

    async def ask[T](self, question: Callable[..., Awaitable[T]], wanted: ImageReference, auth: str) -> T:
        """Calls `question` with the results of `to`, and again with other credentials if the registry refuses these."""
        try:
            return await question(*self.to(wanted, auth))
        except PermissionDenied:
            if other := await self._storage.logins.fallback(wanted.registry, auth, wanted.path):
                return await question(*self.to(wanted, other))
            raise

    async def check_login(self, login: LoginSpec) -> None:
        """See `ImageStore`."""
        target = replace(self._storage.reference(f"{login.name}/any"), registry=login.name)  # never the default one
        if not self.needs_buildah():
            source, _, tls = self._directly_to(target, "")
            await self.registries.check_login(source, login, tls)
            return
        with self._buildah.auth_file({}) as file:
            words = ["buildah", "login", *file, *self._buildah.registry_options(target)]
            words += ["--username", login.username, "--password-stdin", login.name]
            done = await run(words, stdin=login.password.encode(), timeout=LOGIN_TIMEOUT, check=False)
        if done.exit_code:
            raise explain_login(target, done.complaint)

    async def tag(self, wanted: ImageReference, auth: str, digests: Sequence[str]) -> bytes | None:
        """See `Registries.tag`."""
        if not digests or wanted.digest or self.needs_buildah():
            return None
        source, find_login, tls = self._directly_to(wanted, auth)
        return await self.registries.tag(source, await find_login(wanted), tls, digests)

    @asynccontextmanager
    async def pushing(self, wanted: ImageReference, auth: str) -> AsyncIterator[Client]:
        source, find_login, tls = self._directly_to(wanted, auth)
        async with self.registries.pushing(source, await find_login(wanted), tls) as client:
            yield client

    def _directly_to(self, wanted: ImageReference, auth: str) -> tuple[PullSource, FindLogin, TlsFiles | None]:
        """Like `to`, for logins and pushes. Mirrors and other locations serve only pulls."""
        (*_, source), find_login, tls = self.to(wanted, auth)
        return replace(source, reference=wanted), find_login, tls
