"""Logins, pulls and repeated pushes with a real registry: behind a token service, a mirror, a proxy and a policy."""

import asyncio
import base64
import json
import os
import shutil
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import parse_qs, urlsplit

import bcrypt
import pytest
from joserfc import jwk, jws, jwt
from swarm.basics.errors import FailedPrecondition, PermissionDenied, SwarmError
from swarm.v1.types_pb2 import LoginSpec

from agent.images.store import BuildahImages
from tests.support.image_archives import SmallImage, classic_archive, tar_of
from tests.support.images import registry as registries
from tests.support.images.fake_registry import Asked, Reply, basic, site
from tests.support.images.registry import Authority, Registry
from tests.support.ports import free_port

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("buildah") is None, reason="needs root and buildah"),
]
IMAGE = SmallImage([tar_of({"a": b"1"}), tar_of({"b": b"2"})])
RIGHTS = {basic("writer", "p"): ["pull", "push"], basic("reader", "p"): ["pull"], "": []}


@pytest.fixture(autouse=True)
def configuration(base: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory with the host's settings for registries."""
    monkeypatch.setenv("HOME", str(base / "home"))
    (directory := base / "home/.config/containers").mkdir(parents=True)
    return directory


@pytest.fixture
def plain(base: Path) -> Iterator[Registry]:
    with running(registries.start(base / "plain", None)) as registry:
        yield registry


@pytest.fixture
def with_tokens(base: Path) -> Iterator[Registry]:
    """A registry whose token service grants the RIGHTS."""
    keys = Authority().issue(base / "tokens")
    certificate = "".join(keys.certificate.read_text().strip().splitlines()[1:-1])

    def grant(asked: Asked) -> Reply:
        if asked.authorization not in RIGHTS:
            return Reply(401)
        access = []
        for scope in parse_qs(urlsplit(asked.path).query).get("scope", []):
            kind, name, actions = scope.split(":")
            granted = [each for each in RIGHTS[asked.authorization] if each in actions]
            access.append({"type": kind, "name": name, "actions": granted})
        claims = {"iss": "test", "aud": "test", "exp": int(time.time()) + 600, "access": access}
        rules = jws.JWSRegistry(algorithms=["ES256"])
        rules.max_header_length = 4096
        key = jwk.ECKey.import_key(keys.key.read_bytes())
        return Reply(body={"token": jwt.encode({"alg": "ES256", "x5c": [certificate]}, claims, key, registry=rules)})

    with site(grant) as service:
        token = {"realm": f"http://{service.address}/", "service": "test", "issuer": "test"}
        settings = f"auth: {json.dumps({'token': {**token, 'rootcertbundle': str(keys.ca)}})}"
        with running(registries.start(base / "registry", None, settings=settings)) as registry:
            yield registry


@contextmanager
def running(registry: Registry) -> Iterator[Registry]:
    try:
        yield registry
    finally:
        registry.stop()


def node(base: Path, name: str) -> BuildahImages:
    """A store whose `storage.buildah.lines` counts its calls."""
    images = BuildahImages(base / name / "state", base / name / "run", base / name / "tls")
    images.storage.buildah.lines = Mock(wraps=images.storage.buildah.lines)
    return images


def auth(user: str) -> str:
    return base64.b64encode(f"{user}:p".encode()).decode()


async def last(lines: AsyncIterator[str]) -> str:
    return [line async for line in lines][-1]


async def publish(base: Path, name: str, login: str = "") -> tuple[BuildahImages, str]:
    """Returns the node that has pushed IMAGE, and its digest."""
    images = node(base, "publisher")
    (base / "image.tar").write_bytes(classic_archive({name: IMAGE}))
    await images.load(base / "image.tar")
    return images, await last(images.push(name, login))


async def check_logins(images: BuildahImages, address: str) -> None:
    await images.check_login(LoginSpec(name=address, username="reader", password="p"))
    with pytest.raises(PermissionDenied, match=f"the registry {address} refuses this login"):
        await images.check_login(LoginSpec(name=address, username="reader", password="wrong"))


@pytest.mark.parametrize("policy", ["insecureAcceptAnything", "reject"])
async def test_a_login_is_checked(base: Path, with_tokens: Registry, configuration: Path, policy: str) -> None:
    (configuration / "policy.json").write_text(json.dumps({"default": [{"type": policy}]}))
    (base / "passwords").write_bytes(b"reader:%b\n" % bcrypt.hashpw(b"p", bcrypt.gensalt(4)))
    images = node(base, "a")
    with running(registries.start(base / "basic", None, password_file=base / "passwords")) as with_passwords:
        for registry in (with_tokens, with_passwords):
            await check_logins(images, registry.address)
    with pytest.raises(FailedPrecondition, match=f"the login for {with_passwords.address} cannot be checked: the reg"):
        await check_logins(images, with_passwords.address)


async def test_a_push_of_what_the_repository_has_only_sets_the_tag_and_needs_the_right_to(
    base: Path, with_tokens: Registry
) -> None:
    name, other = f"{with_tokens.address}/web", node(base, "b")
    publisher, digest = await publish(base, f"{name}:1", auth("writer"))
    with pytest.raises(PermissionDenied):
        await last(other.pull(f"{name}:1"))
    assert await last(other.pull(f"{name}:1", auth("reader"))) == IMAGE.id
    await other.tag(f"{name}:1", f"{name}:2")
    for images, tagged in ((publisher, f"{name}:1"), (other, f"{name}:2")):
        with pytest.raises(PermissionDenied):
            await last(images.push(tagged, auth("reader")))
        assert await last(images.push(tagged, auth("writer"))) == digest
        assert (await images.resolve(tagged, auth("reader"))).digest == digest
    assert (publisher.storage.buildah.lines.call_count, other.storage.buildah.lines.call_count) == (1, 0)


async def test_a_push_uploads_what_the_repository_lacks(base: Path, plain: Registry) -> None:
    name, elsewhere, other = f"{plain.address}/web:1", f"{plain.address}/other:1", node(base, "b")
    publisher, _ = await publish(base, name)
    shutil.rmtree(base / "plain/data/docker/registry/v2/repositories/web/_layers")
    await last(publisher.push(name))
    await other.ensure(name)
    await other.tag(name, elsewhere)
    digest = await last(other.push(elsewhere))
    assert (await node(base, "c").ensure(elsewhere, digest)).id == IMAGE.id


async def test_a_mirror_serves_pulls_and_a_blocked_registry_none(
    base: Path, plain: Registry, configuration: Path
) -> None:
    _, digest = await publish(base, f"{plain.address}/cache/web:1")
    images, origin, dead = node(base, "a"), f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    (configuration / "registries.conf").write_text(
        f'[[registry]]\nlocation = "{origin}"\nmirror = [{{location = "{dead}"}}, {{location = "{plain.address}/cache"}}]\n'
        f'[[registry]]\nlocation = "{plain.address}/cache/web"\nblocked = true\n'
    )
    assert (await images.ensure(f"{origin}/web:1")).digest == digest
    with pytest.raises(FailedPrecondition, match="blocks the registry"):
        await images.ensure(f"{plain.address}/cache/web:1")
    assert not images.storage.buildah.lines.called


async def test_a_proxy_carries_logins_and_pulls(
    base: Path, plain: Registry, configuration: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the proxy knows where registry.test is."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        methods.add(method := head.split()[0])
        answers, requests = await asyncio.open_connection(*plain.address.split(":"))
        if method == b"CONNECT":
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        else:
            requests.write(head)
        await asyncio.gather(copy(reader, requests), copy(answers, writer))

    await publish(base, f"{plain.address}/web:1")
    (configuration / "registries.conf").write_text('[[registry]]\nlocation = "registry.test"\ninsecure = true\n')
    images, methods = node(base, "a"), set()
    with closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as proxy:
        for variable in ("HTTP_PROXY", "HTTPS_PROXY"):
            monkeypatch.setenv(variable, f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        monkeypatch.setenv("NO_PROXY", "other.test")
        await images.check_login(LoginSpec(name="registry.test", username="any", password="p"))
        assert (await images.ensure("registry.test/web:1")).id == IMAGE.id
    assert methods == {b"CONNECT", b"GET"} and not images.storage.buildah.lines.called


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("policy.json", '{"default": [{"type": "reject"}], "transports": {"docker": {"ADDRESS/web": ACCEPT}}}'),
        ("registries.conf", '[registries.block]\nregistries = ["ADDRESS/other"]'),
    ],
    ids=["policy", "first format"],
)
async def test_buildah_applies_the_settings_that_only_it_reads(
    base: Path, plain: Registry, configuration: Path, file: str, text: str
) -> None:
    for name in ("web", "other"):
        await publish(base, f"{plain.address}/{name}:1")
    accept = json.dumps([{"type": "insecureAcceptAnything"}])
    (configuration / file).write_text(text.replace("ADDRESS", plain.address).replace("ACCEPT", accept))
    images = node(base, "a")
    assert (await images.ensure(f"{plain.address}/web:1")).id == IMAGE.id
    with pytest.raises(SwarmError, match=r"rejected by policy|blocked"):
        await images.ensure(f"{plain.address}/other:1")


@pytest.mark.parametrize("repository", ["base", "web"])
async def test_a_push_sends_no_layer_that_was_pulled_from_that_registry(
    base: Path, with_tokens: Registry, repository: str
) -> None:
    address, images = with_tokens.address, node(base, "b")
    _, pulled = await publish(base, f"{address}/base:1", auth("writer"))
    await last(images.pull(f"{address}/base:1", auth("reader")))
    await images.tag(f"{address}/base:1", f"{address}/mirror:1")
    assert await last(images.push(f"{address}/mirror:1", auth("writer"))) == pulled

    layers, name = [*IMAGE.layers, tar_of({"large": os.urandom(3 << 20)})], f"{address}/{repository}:2"
    for derived in SmallImage(layers), SmallImage([*layers, tar_of({"c": b"3"})]):
        (base / "derived.tar").write_bytes(classic_archive({name: derived}))
        await images.load(base / "derived.tar")
        with pytest.raises(PermissionDenied):
            await last(images.push(name, auth("reader")))
        uploads = with_tokens.count("digest=sha256")
        digest = await last(images.push(name, auth("writer")))
        assert with_tokens.count("digest=sha256") == uploads + 2  # the new layer and the configuration
        assert (await images.resolve(name, auth("reader"))).digest == digest
    assert await last(node(base, "c").pull(name, auth("reader"))) == derived.id
