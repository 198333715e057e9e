"""One message to one address: what counts as delivered, and what an error may say."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing

import pytest
from swarm.basics.errors import InvalidArgument, Unavailable
from swarm.v1.overview_pb2 import Finding

from orchestrator.features.notifications import messages, webhook
from orchestrator.features.notifications.settling import ProblemChanges


@asynccontextmanager
async def receiving(answer: str) -> AsyncIterator[tuple[str, list[str]]]:
    """A server on loopback: its URL, and the requests that it got."""
    requests: list[str] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        length = next(int(line.split()[1]) for line in head.splitlines() if line.startswith("Content-Length"))
        requests.append(head + (await reader.readexactly(length)).decode())
        with closing(writer):  # a server waits for its connections
            writer.write(answer.encode())
            await (writer.drain() if answer else reader.read())

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/hooks/secret?key=1", requests


async def test_a_message_is_one_request_with_json() -> None:
    async with receiving("HTTP/1.1 204 No Content\r\n\r\n") as (url, requests):
        await webhook.post(url, messages.text_message("default", ["all is well"]))
    (request,) = requests
    head, _, body = request.partition("\r\n\r\n")
    assert head.startswith("POST /hooks/secret?key=1 HTTP/1.1\r\n") and "Content-Type: application/json" in head
    assert json.loads(body) == {"text": "Swarm default: all is well", "swarm": "default"}


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ("HTTP/1.1 404 Not Found\r\n\r\n", "refused the message (HTTP 404)"),
        ("HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\n\r\n", "redirects to another address"),
        ("220 mail.example ESMTP\r\n", "does not speak HTTP"),
        ("POST /hooks/secret is unknown\r\n\r\n", "does not speak HTTP"),
        pytest.param("x" * 200_000, "does not speak HTTP", id="endless"),
        ("", "did not answer within 0.2 s"),
    ],
)
async def test_an_error_says_what_the_receiver_did_and_keeps_its_secret(answer: str, reason: str) -> None:
    async with receiving(answer) as (url, requests):
        with pytest.raises(Unavailable) as caught:
            await webhook.post(url, b"{}", 15.0 if answer else 0.2)
        assert reason in str(caught.value) and "secret" not in str(caught.value)
        assert len(requests) == 1 or not answer


@pytest.mark.parametrize(
    "url",
    [
        "",
        "chat.example",
        "file:///etc/passwd",
        "http://",
        "http://host:0/",
        "http://host:x/",
        "http://a b/",
        "http://h/\r\nX: 1",
    ],
)
def test_other_urls_are_refused(url: str) -> None:
    with pytest.raises(InvalidArgument):
        webhook.check_url(url)
    with pytest.raises(InvalidArgument, match="must not have USER@") as caught:
        webhook.check_url("https://ann:12345@chat.example/")
    assert "12345" not in str(caught.value)


def text_of(*problems: str) -> str:
    found = [Finding(type="service", name="web", problem=problem, severity="critical") for problem in problems]
    text: str = json.loads(messages.changes_message("shop", ProblemChanges(found, [])))["text"]
    return text


@pytest.mark.parametrize(
    "hostile", ["<!channel> see <http://bad.example|this>", "@channel @here @Everyone", "a\x1b[2J\nb"]
)
def test_text_of_containers_stays_text(hostile: str) -> None:
    text = text_of(f"keeps failing: {hostile}")
    said: Callable[[str], bool] = text.lower().__contains__
    assert not any(map(said, ("<", "@channel", "@here", "@everyone", "\x1b", "\n")))


def test_very_many_problems_are_one_short_message() -> None:
    text = text_of(*(f"fails {number}" for number in range(100)))
    assert text.startswith("Swarm shop:\n🔴 service web fails 0\n") and text.endswith("… and 80 more: swarmctl status")


@pytest.mark.parametrize(
    "markup",
    ["[l](http://bad.example)", "![](//bad.example/p.png)", "[l][1]", "@ann", "https://bad.example", "www.bad.example"],
)
def test_text_of_containers_makes_no_link_picture_or_mention(markup: str) -> None:
    text = text_of(f"keeps failing: {markup}")
    assert not any(sign in text for sign in ("](", "][", "@ann", "://", "www."))
    assert text.replace("\u200b", "").endswith(markup), "it reads the same"


@pytest.mark.parametrize(
    ("url", "key", "length"),
    [
        ("https://chat.googleapis.com/v1/spaces/a/messages?key=b", "text", 4096),
        ("https://discord.com/api/webhooks/1/a", "content", 2000),
        ("https://ptb.discordapp.com/api/webhooks/1/a/slack", "text", 2000),
    ],
)
def test_strict_receivers_get_only_the_text_that_fits(url: str, key: str, length: int) -> None:
    assert json.loads(messages.format_for_receiver(url, messages.text_message("shop", ["hello"]))) == {
        key: "Swarm shop: hello"
    }
    text = json.loads(messages.format_for_receiver(url, messages.text_message("shop", ["🔴" * 5000])))[key]
    assert text.endswith("🔴…") and len(text.encode("utf-16-le")) <= 2 * length
