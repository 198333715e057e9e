"""How images are looked up: redirects, kinds of login, mirrors and platforms. Each test plays the registries it needs."""

import hashlib
import json
from contextlib import AsyncExitStack
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import NotFound, PermissionDenied, Unavailable
from swarm.host.docker_logins import IDENTITY_TOKEN
from swarm.specs.images.platforms import show_platforms

from agent.images.reference import parse
from agent.images.registry import links
from agent.images.registry.lookups import Found, Registries
from agent.images.registry.sources import PullSource
from agent.images.store import BuildahImages
from tests.support.images.fake_registry import GENEROUS, INDEX, Asked, Reply, basic, digest_of, look_up, site

CONFIGURATION = {"os": "linux", "architecture": "arm64"}
SINGLE = {"config": {"digest": f"sha256:{hashlib.sha256(json.dumps(CONFIGURATION).encode()).hexdigest()}"}}


async def test_an_index_names_its_platforms_and_is_read_once() -> None:
    with site(lambda _: Reply(body=INDEX, headers=(("Docker-Content-Digest", digest_of(INDEX)),))) as hub:
        registries = Registries()
        for _ in range(2):
            found = await look_up(f"{hub.address}/web:1", registries=registries)
            assert (found.digest, show_platforms(found.platforms)) == (digest_of(INDEX), "linux/amd64, linux/arm64")
        assert [asked.method for asked in hub.asked] == ["HEAD", "GET", "HEAD"], "a GET counts as a pull on Docker Hub"


async def test_lookups_in_a_row_share_a_connection_but_no_answer_and_no_login(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "LIFETIME", 3600)
    pushed: list[Any] = []

    def answer(asked: Asked) -> Reply:
        if asked.authorization != basic("u", "p"):
            return Reply(401, headers=(("WWW-Authenticate", 'Basic realm="x"'),))
        return Reply(body=pushed[-1], headers=(("Docker-Content-Digest", digest_of(pushed[-1])),))

    with site(answer) as hub:
        registries, logins = Registries(GENEROUS), {hub.address: ("u", "p")}
        for version, name in enumerate(("web:1", "web:1", "db:1")):
            pushed.append({**INDEX, "version": version})
            found = await look_up(f"{hub.address}/{name}", logins=logins, registries=registries)
            assert found.digest == digest_of(pushed[-1])
        with pytest.raises(PermissionDenied):
            await look_up(f"{hub.address}/web:1", registries=registries)
        assert len(hub.connections) == 1


@pytest.mark.parametrize("is_in_use", [False, True])
async def test_a_link_ends_after_its_lifetime(monkeypatch: pytest.MonkeyPatch, is_in_use: bool) -> None:
    monkeypatch.setattr(links, "LIFETIME", 0)
    kept, source = links.Links(), PullSource(parse("registry.test/web:1"))
    async with kept.to(source, None) as first:
        monkeypatch.setattr(first.connections, "aclose", closed := AsyncMock())
    async with AsyncExitStack() as stack:
        if is_in_use:
            assert await stack.enter_async_context(kept.to(source, None)) is first
        assert first.expiry is not None
        await first.expiry
        assert closed.await_count == (not is_in_use)
    async with kept.to(source, None) as second:
        assert second is not first and closed.await_count == 1


async def test_a_redirect_keeps_the_accepted_formats_and_not_the_login() -> None:
    """The digest that a registry behind a redirect gave was that of another manifest, because `Accept` was lost."""

    def store(asked: Asked) -> Reply:
        return Reply(body=CONFIGURATION if "blobs" in asked.path else SINGLE)

    def answer(asked: Asked) -> Reply:
        if not asked.authorization:
            return Reply(401, headers=(("WWW-Authenticate", 'Basic realm="x"'),))
        if asked.path.startswith("/v2/old/"):
            return Reply(301, headers=(("Location", asked.path.replace("old", "new")),))
        return Reply(307, headers=(("Location", f"http://{content.address}{asked.path}"),))

    with site(store) as content, site(answer) as hub:
        found = await look_up(f"{hub.address}/old:1", logins={hub.address: ("u", "p")})
        assert (found.digest, show_platforms(found.platforms)) == (digest_of(SINGLE), "linux/arm64")
        assert {asked.authorization for asked in content.asked} == {""}
        assert all("image.index" in asked.accept for asked in content.asked)
        assert {asked.authorization for asked in hub.asked if "/new/" in asked.path} == {basic("u", "p")}


async def test_a_server_behind_a_redirect_cannot_ask_for_the_login() -> None:
    def greedy(_: Asked) -> Reply:
        return Reply(401, headers=(("WWW-Authenticate", f'Bearer realm="http://{other.address}/token"'),))

    with site(greedy) as other:
        location = ("Location", f"http://{other.address}/")
        with site(lambda _: Reply(302, headers=(location,))) as hub:
            with pytest.raises(PermissionDenied, match=f"{other.address}, where the registry redirects to"):
                await look_up(f"{hub.address}/web:1", logins={hub.address: ("u", "p")})
            assert {(asked.path, asked.authorization) for asked in other.asked} == {("/", "")}


async def test_redirects_have_an_end() -> None:
    with site(lambda asked: Reply(302, headers=(("Location", f"{asked.path}/x"),))) as hub:
        with pytest.raises(Unavailable, match="redirects more than 5 times"):
            await look_up(f"{hub.address}/web:1")
        assert len(hub.asked) == 6
    with (
        site(lambda _: Reply(302, headers=(("Location", "file:///nothing"),))) as hub,
        pytest.raises(Unavailable, match="redirects to an address without TLS: file:"),
    ):
        await look_up(f"{hub.address}/web:1")


@pytest.mark.parametrize("in_one_header", [True, False])
async def test_every_kind_of_login_is_tried(in_one_header: bool) -> None:
    """Some registries offer a token service first that knows only some of their users."""

    def answer(asked: Asked) -> Reply:
        if asked.path.startswith("/token"):
            return Reply(401)
        if asked.authorization == basic("u", "p"):
            return Reply(body=INDEX)
        offers = ["Negotiate", f'Bearer realm="http://{hub.address}/token",service="a, b"', 'Basic realm="x"']
        return Reply(
            401,
            headers=tuple(("WWW-Authenticate", text) for text in ([", ".join(offers)] if in_one_header else offers)),
        )

    with site(answer) as hub:
        found = await look_up(f"{hub.address}/web:1", logins={hub.address: ("u", "p")})
        assert found.digest == digest_of(INDEX) and found.platforms
        assert any("service=a%2C+b" in asked.path for asked in hub.asked)
        with pytest.raises(PermissionDenied, match="log in with `swarmctl login"):
            await look_up(f"{hub.address}/web:1")
        with pytest.raises(PermissionDenied):
            await look_up(f"{hub.address}/web:1", logins={hub.address: ("u", "wrong")})


async def test_an_identity_token_is_exchanged_for_one_of_the_registry() -> None:
    def answer(asked: Asked) -> Reply:
        if asked.path == "/token":
            right = asked.method == "POST" and "grant_type=refresh_token&refresh_token=secret" in asked.body
            right = right and asked.content_type == "application/x-www-form-urlencoded"
            return Reply(200 if right else 401, {"access_token": "t"})
        if asked.authorization == "Bearer t":
            return Reply(body=INDEX)
        return Reply(401, headers=(("WWW-Authenticate", f'Bearer realm="http://{hub.address}/token",service="s"'),))

    with site(answer) as hub:
        found = await look_up(f"{hub.address}/web:1", logins={hub.address: (IDENTITY_TOKEN, "secret")})
        assert found.digest == digest_of(INDEX)


async def test_mirrors_come_first_and_get_their_own_logins_only() -> None:
    def mirror_answer(asked: Asked) -> Reply:
        if asked.authorization:
            return Reply(body=INDEX)
        return Reply(401, headers=(("WWW-Authenticate", "Basic"),))

    with site(mirror_answer) as mirror, site(lambda _: Reply(body=SINGLE)) as hub:
        images = f"{mirror.address}/hub/web:1", f"{hub.address}/web:1"
        found = await look_up(*images, logins={hub.address: ("u", "p")})
        assert found.digest == digest_of(SINGLE)
        assert {asked.authorization for asked in mirror.asked} == {""}
        asked = len(hub.asked)
        found = await look_up(*images, logins={mirror.address: ("m", "p"), hub.address: ("u", "p")})
        assert found.digest == digest_of(INDEX) and len(hub.asked) == asked
        assert {asked.authorization for asked in mirror.asked} == {"", basic("m", "p")}


async def test_if_no_mirror_has_the_image_the_registry_says_why() -> None:
    with (
        site(lambda _: Reply(503)) as mirror,
        site(lambda _: Reply(404)) as hub,
        pytest.raises(NotFound, match=f"{hub.address}/web:1 was not found"),
    ):
        await look_up(f"{mirror.address}/web:1", f"{hub.address}/web:1")


@pytest.mark.parametrize(
    "problem", [Reply(500), Reply(body=b"{"), Reply(body=b"[" * 100_000), Reply(body=b" " * (5 << 20))]
)
async def test_a_digest_without_platforms_is_still_a_digest(problem: Reply) -> None:
    digest = digest_of(INDEX)

    def answer(asked: Asked) -> Reply:
        return problem if asked.method == "GET" else Reply(headers=(("Docker-Content-Digest", digest),))

    with site(answer) as hub:
        assert await look_up(f"{hub.address}/web:1") == Found(digest, ())


async def test_a_manifest_that_is_too_large_has_no_digest() -> None:
    """The digest of the first 4 MiB was taken for that of the whole."""
    with site(lambda _: Reply(body=b" " * (5 << 20))) as hub, pytest.raises(Unavailable, match="more than 4 MiB"):
        await look_up(f"{hub.address}/web:1")


async def test_a_redirect_to_an_invalid_url_is_reported() -> None:
    with (
        site(lambda _: Reply(307, headers=(("Location", "http://[odd/"),))) as hub,
        pytest.raises(Unavailable, match="invalid URL"),
    ):
        await look_up(f"{hub.address}/web:1")


async def test_the_ports_of_an_image_cost_one_connection_and_one_token_and_are_read_once(tmp_path) -> None:
    config = {**CONFIGURATION, "config": {"ExposedPorts": {"80/tcp": {}}}}
    manifest = {"config": {"digest": digest_of(config)}}
    index = {"manifests": [{"digest": digest_of(manifest), "platform": CONFIGURATION}]}
    documents = {"1": index, **{digest_of(each): each for each in (config, manifest, index)}}

    def like_docker_hub(asked: Asked) -> Reply:
        if asked.path.startswith("/token"):
            return Reply(body={"token": "t"})
        if asked.authorization != "Bearer t":
            return Reply(401, headers=(("WWW-Authenticate", f'Bearer realm="http://{hub.address}/token"'),))
        document = documents[asked.path.rpartition("/")[2]]
        return Reply(body=document, headers=(("Docker-Content-Digest", digest_of(document)),))

    with site(like_docker_hub) as hub:
        images = BuildahImages(tmp_path, tmp_path, tmp_path)
        for lookups in (1, 2):
            found = await images.resolve(f"{hub.address}/web:1", with_config=True)
            assert (found.config, show_platforms(found.platforms)) == (config["config"], "linux/arm64")
            assert len(hub.connections) <= sum("/token" in asked.path for asked in hub.asked) == lookups
            assert sum(asked.method == "GET" and "/v2/" in asked.path for asked in hub.asked) == 3


async def test_a_document_with_another_digest_is_not_believed() -> None:
    with site(lambda asked: Reply(body=CONFIGURATION | {"x": 1} if "blobs" in asked.path else SINGLE)) as hub:
        assert not (await look_up(f"{hub.address}/web:1")).platforms
