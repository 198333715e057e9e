"""`stack follow` and `source update` against the real API. Nothing polls here."""

import io

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.sources_pb2 import Source, SourceSpec

from orchestrator.cli.commands.source.settings import of_url
from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.features.delivery.sources.confined.programs import explain_git_error
from orchestrator.features.delivery.sources.confined.remotes import parse_remote
from tests.support.cli.releases import Swarm, swarm

__all__ = ["swarm"]

URL = "https://git.test/acme/shop.git"
OPTIONS = "--branch=live --path=app --compose-file=a.yaml --profile=p --env=A=1 --prune --rehearse --interval=5s"


def stored(swarm: Swarm) -> Source:
    (source,) = swarm.api.snapshot.table(kinds.SOURCE)
    return copy_of(source)


def test_an_update_changes_only_what_it_names(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm.run(f"stack follow -d {URL} {OPTIONS}")
    expected = stored(swarm).spec
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"new\n")))
    swarm.run("source update shop --password-stdin --interval=1h")
    expected.password, expected.interval.seconds = "new", 3600
    assert stored(swarm).spec == expected
    swarm.run("source update -d shop -b refs/heads/next --no-rehearse --profile= --env-rm=A --env-add=B=2")
    swarm.run("source update -d shop --allow-add=bind-mount=/srv")
    for field in ("rehearse", "profiles", "variables"):
        expected.ClearField(field)
    expected.MergeFrom(SourceSpec(branch="next", variables={"B": "2"}, allowed=["bind-mount=/srv"], generation=2))
    assert "has bind-mount=/srv" in swarm.run("source update shop --allow-rm=bind-mount", InvalidArgument.exit_code)
    assert stored(swarm).spec == expected


def test_following_again_names_the_dropped_options(swarm: Swarm) -> None:
    for _ in range(2):
        assert "Warning" not in swarm.run(f"stack follow -d {URL} {OPTIONS}")
    before, deciding = stored(swarm).spec, OPTIONS.replace(" --prune", "").replace(" --interval=5s", "")
    assert deciding.replace("A=1", "A") in " ".join(swarm.run(f"stack follow -d {URL}", 10).split())
    assert stored(swarm).spec == before
    assert "no longer apply: --prune --interval=5s" in swarm.run(f"stack follow -d {URL} {deciding}")


def test_a_url_can_be_corrected_until_it_was_read(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"hush")))
    swarm.run("stack follow -d https://ann@gti.test/shop --password-stdin")
    assert stored(swarm).spec.username == "ann"
    swarm.run(f"stack follow -d {URL.replace('//', '//token@')}")
    source = stored(swarm)
    assert (source.spec.url, source.spec.username, source.spec.password) == (URL, "", "")
    source.status.head = "a" * 40
    swarm.served.commit([Update(source)])
    assert "source rm" in swarm.run("stack follow -d https://other.test/shop", 10)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f" {URL} \n", SourceSpec(url=URL)),
        ("git.test/acme/shop.git", SourceSpec(url=URL)),
        (f"git+{URL}?ref=fix%2Fa", SourceSpec(url=URL, branch="fix/a")),
        ("git@git.test:shop#refs/heads/live:./app/", SourceSpec(url="git@git.test:shop", branch="live", path="app")),
    ],
)
def test_spellings_of_urls(text: str, expected: SourceSpec) -> None:
    assert of_url(text) == expected


@pytest.mark.parametrize(
    ("followed", "written", "fetched"),
    [
        (URL, "git@GIT.test:acme/theme", "https://git.test/acme/theme"),
        ("git@git.test:acme/shop", "https://ann@git.test/acme/theme", "git@git.test:acme/theme"),
        ("git@git.test:acme/shop/", "../../art/theme", "git@git.test:art/theme"),
        *((URL, url, None) for url in ("https://git.test:8443/a", "https://git.test@b.test/a", "/srv/a", "ext::sh")),
    ],
)
def test_submodules_come_only_from_the_followed_server(followed: str, written: str, fetched: str | None) -> None:
    remote = parse_remote(followed)
    assert remote
    sibling = remote.submodule_remote(written)
    assert (sibling.url if sibling else None) == fetched


def test_the_words_of_the_server_are_passed_on() -> None:
    printed = "remote: Sign on first,\nremote: at /sso\nfatal: error 403\n"
    assert explain_git_error(printed) == "error 403; the server says: Sign on first, at /sso"
    assert explain_git_error("ERROR: No keys.\nfatal: Could not read from remote repository.\n") == "ERROR: No keys."
