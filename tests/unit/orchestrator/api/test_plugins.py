"""`swarmctl plugin` against the managers' API, and the configurations of plugins."""

import io
import json
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.images.plugins import configured
from swarm.specs.images.trust import signer_of_key
from swarm.v1 import node_pb2 as node
from swarm.v1 import plugins_pb2 as plugins
from swarm.v1.trust_pb2 import Verification

from orchestrator.cli import main
from orchestrator.core.store import kinds
from orchestrator.docker.plugins import read_config, shown_plugin
from orchestrator.features.findings.workloads.trust import trust_findings
from tests.support.images.signing import Key
from tests.support.managers.api import ServedApi
from tests.support.plugins import CONFIG

IMAGES = {
    "store": {"Plugin": CONFIG},
    "store:2": {"Plugin": {**CONFIG, "env": None}},
    "loki": {"Plugin": {"Interface": {"Types": ["docker.logdriver/1.0"]}}},
    "nginx": {},
}
KEY = Key().pem
INSTALL = "plugin install --disable --grant-all-permissions"


def digest_of(image: str) -> str:
    return f"sha256:{sha256(image.encode()).hexdigest()}"


class Agent:
    """The channel to an agent that knows IMAGES, has no volumes, and starts no plugin. KEY has signed `store:2`."""

    def unary_unary(self, path: str, **_: Any) -> Any:
        async def call(request: Any, **_: Any) -> Any:
            if path.endswith("/List"):
                return node.ListNodeVolumesResponse()
            if path.endswith("/VerifySignatures"):
                digest = request.reference.partition("@")[2]
                if digest != digest_of("store:2"):
                    return Verification(result=Verification.RESULT_UNSIGNED, digest=digest)
                return Verification(result=Verification.RESULT_SIGNED, digest=digest, signer=signer_of_key(KEY))
            config = json.dumps(IMAGES.get(request.reference, {}))
            return node.ResolveImageResponse(
                reference=request.reference, digest=digest_of(request.reference), config=config
            )

        return call

    unary_stream = stream_unary = stream_stream = unary_unary


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "s", lambda _: Agent()) as made:
        yield made


@pytest.fixture
def swarmctl(managers: ServedApi, capsys: pytest.CaptureFixture[str]):

    def run(line: str, *, fails: bool = False) -> str:
        code, text = main.run(["--host", managers.host, *line.split()]), "".join(capsys.readouterr())
        assert bool(code) == fails, text
        return " ".join(text.split())

    return run


def stored(managers: ServedApi) -> list[plugins.PluginSpec]:
    return [plugin.spec for plugin in managers.api.store.snapshot().table(kinds.PLUGIN)]


def test_a_refused_installation_stores_nothing(managers: ServedApi, swarmctl, monkeypatch) -> None:
    for words, problem in {
        "loki": "is a logging plugin",
        "nginx": "an ordinary image",
        "store DEBUG=1": "has no setting 'DEBUG'; it has: RCLONE_WEBDAV_HEADERS, args, data",
        "store data=here": "absolute path",
        "store NOT_EXPORTED": "has no value",
        "--alias local store": "cannot have the name",
        "Store": "upper-case",
    }.items():
        assert problem in swarmctl(f"{INSTALL} {words}", fails=True)
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert "capabilities: CAP_SYS_ADMIN" in swarmctl("plugin install store", fails=True)
    with pytest.raises(FailedPrecondition, match="not granted"):
        managers.call("InstallPlugin", plugins.InstallPluginRequest(image="store"))
    assert not stored(managers)


def test_settings_are_hidden_and_survive_an_upgrade(managers: ServedApi, swarmctl, monkeypatch) -> None:
    monkeypatch.setenv("args", "-v --password=sesame")
    swarmctl(f"{INSTALL} store RCLONE_WEBDAV_HEADERS=sesame args")
    swarmctl("plugin set store:latest data.source=/sesame")
    assert "exists already" in swarmctl(f"{INSTALL} store", fails=True)
    for line in ("ls", "ls --format full", "inspect store", "inspect --pretty store"):
        assert "store:latest" in (text := swarmctl(f"plugin {line}")) and "sesame" not in text
    assert "has no setting RCLONE_WEBDAV_HEADERS" in swarmctl("plugin upgrade --grant-all-permissions store store:2")
    config = configured(*stored(managers))
    assert (config.args.value, config.mounts[0].source, config.env) == (["-v", "--password=sesame"], "/sesame", [])


def test_only_force_interrupts_a_plugin_that_a_service_uses(managers: ServedApi, swarmctl) -> None:
    swarmctl(f"{INSTALL} store")
    managers.call("UpdatePlugin", plugins.UpdatePluginRequest(reference="store", enabled=True))
    assert "disable it first" in swarmctl("plugin rm store", fails=True)
    swarmctl("volume create -d store:latest data")
    swarmctl("service create -d --no-resolve-image --name web --mount type=volume,source=data,target=/d nginx")
    for line in ("disable store", "set store args=-v", "upgrade --grant-all-permissions store store:2", "rm store"):
        assert 'is used by service "web"' in swarmctl(f"plugin {line}", fails=True)
    swarmctl("plugin disable --force store")
    swarmctl("plugin rm --force store")
    assert not stored(managers)


def test_a_declaration_never_makes_the_volume_of_a_plugin_local(swarmctl) -> None:
    create = "service create -d --no-resolve-image --mount type=volume,target=/d,volume-driver=store,source={} nginx"
    swarmctl("volume create plain")
    assert "declared with the driver local" in swarmctl(create.format("plain"), fails=True)
    swarmctl(create.format("data"))
    assert "mounted with store" in swarmctl("volume create --copies 1 data", fails=True)
    assert "make copies in that storage" in swarmctl("volume create -d store --copies 1 other", fails=True)


def test_no_change_starts_a_plugin_against_a_trust_rule(managers: ServedApi, swarmctl, tmp_path: Path) -> None:
    swarmctl(f"{INSTALL} store")
    managers.call("UpdatePlugin", plugins.UpdatePluginRequest(reference="store", enabled=True))
    (tmp_path / "key").write_text(KEY)
    swarmctl(f"trust add --key {tmp_path}/key store")
    assert [each.name for each in trust_findings(managers.api.store.snapshot())] == ["store:latest"]
    swarmctl("plugin disable store")
    swarmctl(f"{INSTALL} --alias signed store:2")
    for line in (
        f"{INSTALL} --alias other store",
        "plugin enable store",
        "plugin upgrade --grant-all-permissions signed store",
    ):
        assert "is not signed" in swarmctl(line, fails=True)


KEYS = st.sampled_from([*CONFIG, "name", "value", "settable", "types", "socket", "type", "devices", "path", "source"])
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.sampled_from(["", "value", "/a", "\0", "\ud800"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(KEYS, inner, max_size=3),
    max_leaves=5,
)


@given(st.sampled_from(list(CONFIG)), VALUES)
@example("interface", "\ud800")
@example("interface", ["\ud800"])
@example("mounts", [["\ud800"]])
@example("linux", {"devices": ["\ud800"]})
@example("linux", {"allowAllDevices": "\ud800"})
@example("entrypoint", "\ud800")
def test_any_configuration_is_read_or_refused(key: str, value: object) -> None:
    try:
        config = read_config("store", json.dumps({"Plugin": {**CONFIG, key: value}}))
    except InvalidArgument as error:
        assert str(error).encode()  # gRPC can send it
    else:
        json.dumps(shown_plugin(plugins.Plugin(spec=plugins.PluginSpec(config=config))))
