"""From where an image comes according to the host's configuration. `containers-registries.conf(5)` has the rules."""

from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition

from agent.images.reference import parse
from agent.images.registry import sources

DIGEST = f"sha256:{'a' * 64}"
HUB = """
[[registry]]
location = "docker.io"
[[registry.mirror]]
location = "cache.lan:5000/hub/"
insecure = true
[[registry.mirror]]
location = "tags.lan"
pull-from-mirror = "tag-only"
[[registry.mirror]]
location = "digests.lan"
pull-from-mirror = "digest-only"
"""
OTHERS = """
unqualified-search-registries = ["docker.io"]
[[registry]]
prefix = "*.example.com"
insecure = true
[[registry]]
prefix = "reg.example.com/team"
location = "new.example.com/old/team"
[[registry]]
prefix = "reg.example.com/team"
location = "ignored.example.com"
[[registry]]
location = "bad.lan"
blocked = true
[[registry]]
location = "lazy.lan"
mirror-by-digest-only = true
mirror = [{ location = "cache.lan" }]
"""


@pytest.mark.parametrize(
    ("image", "expected"),
    [
        ("web:1", ["cache.lan:5000/hub/library/web:1 insecure", "tags.lan/library/web:1", "docker.io/library/web:1"]),
        (
            f"a/web@{DIGEST}",
            [
                f"cache.lan:5000/hub/a/web@{DIGEST} insecure",
                f"digests.lan/a/web@{DIGEST}",
                f"docker.io/a/web@{DIGEST}",
            ],
        ),
        ("reg.example.com/team/web:1", ["new.example.com/old/team/web:1"]),
        ("reg.example.com/teams/web:1", ["reg.example.com/teams/web:1 insecure"]),
        ("a.b.example.com:5000/web:1", ["a.b.example.com:5000/web:1 insecure"]),
        ("example.com/web:1", ["example.com/web:1"]),
        ("other.lan/reg.example.com/web:1", ["other.lan/reg.example.com/web:1"]),
        ("lazy.lan/web:1", ["lazy.lan/web:1"]),
        (f"lazy.lan/web@{DIGEST}", [f"cache.lan/web@{DIGEST}", f"lazy.lan/web@{DIGEST}"]),
    ],
)
def test_sources(image: str, expected: list[str]) -> None:
    found = sources.sources_of(parse(image), [HUB, OTHERS])
    assert [f"{each.reference.pullable}{' insecure' if each.insecure else ''}" for each in found] == expected


def test_later_files_override_earlier_ones() -> None:
    found = sources.sources_of(parse("web:1"), [HUB, '[[registry]]\nlocation = "docker.io"\ninsecure = true'])
    assert found == [sources.PullSource(parse("web:1"), insecure=True)]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (OTHERS, "blocks the registry bad.lan"),
        ("[[registry]", "is wrong"),
        ("registry = 5", "is wrong"),
        ('[[registry]]\nprefix = "bad.lan"\nlocation = "mirror/path"', "'mirror/path' does not begin with the address"),
    ],
)
def test_what_cannot_be_used_is_reported(text: str, reason: str) -> None:
    with pytest.raises(FailedPrecondition, match=f"image bad.lan/web:1: this host's configuration .*{reason}"):
        sources.sources_of(parse("bad.lan/web:1"), [text])


def test_the_files_that_buildah_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host, user = tmp_path / "etc", tmp_path / "home/.config/containers"
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for path in (host / "registries.conf", host / "registries.conf.d/1.conf", user / "registries.conf.d/2.conf"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("")
    assert [path.name for path in sources.configuration_files(host)] == ["registries.conf", "1.conf", "2.conf"]
    (user / "registries.conf").write_text("")
    assert [path.name for path in sources.configuration_files(host)] == ["registries.conf", "2.conf"]

    assert sources.certificates_of("a.lan:5000", host) is None
    (host / "certs.d/a.lan:5000").mkdir(parents=True)
    assert sources.certificates_of("a.lan:5000", host) == host / "certs.d/a.lan:5000"
    (user / "certs.d/a.lan:5000").mkdir(parents=True)
    assert sources.certificates_of("a.lan:5000", host) == user / "certs.d/a.lan:5000"


@pytest.mark.parametrize(
    ("policy", "restricts"),
    [
        (None, False),
        ('{"default": [{"type": "insecureAcceptAnything"}]}', False),
        ('{"default": [{"type": "reject"}]}', True),
        ('{"default": [], "transports": {"docker": {"example.com": [{"type": "signedBy"}]}}}', True),
        ("no JSON", True),
    ],
)
def test_a_policy_that_restricts_images_is_noticed(
    policy: str | None, restricts: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sources, "user_home", lambda: tmp_path / "home")
    if policy is not None:
        (tmp_path / "policy.json").write_text(policy)
    assert sources.restricts_images(tmp_path) is restricts


def test_a_user_without_a_home_directory_has_the_root_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(_: str) -> None:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.setattr(Path, "home", classmethod(unknown))
    assert sources.user_home() == Path("/")


@pytest.mark.parametrize(
    ("text", "environment", "needed"),
    [
        (HUB, {"HTTPS_PROXY": "http://proxy.lan:3128"}, False),
        ('credential-helpers = ["ecr-login"]', {}, True),
        ("", {"https_proxy": "socks5://proxy.lan"}, True),
        ("", {"CONTAINERS_REGISTRIES_CONF": "/srv/registries.conf"}, True),
    ],
)
def test_the_settings_that_only_buildah_applies(
    monkeypatch: pytest.MonkeyPatch, text: str, environment: dict[str, str], needed: bool
) -> None:
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    assert sources.needs_buildah([text]) is needed
