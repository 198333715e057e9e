"""`swarmctl monitoring` against the real API."""

import lzma
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound

from orchestrator.core.identity.monitoring import token_for_task_metrics
from orchestrator.core.store import kinds
from tests.support.cli.releases import SilentAgent, Swarm
from tests.support.managers.api import ServedApi
from tests.support.monitoring.earlier_stack import OF_LEVEL_10


@pytest.fixture
def swarm(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Swarm]:
    with ServedApi(tmp_path / "api", lambda _: SilentAgent()) as served:
        yield Swarm(served, tmp_path, capsys)


@pytest.mark.slow
def test_the_printed_stack_is_the_deployed_one_and_shows_no_token(swarm: Swarm) -> None:
    swarm.run("monitoring enable --detach --grafana")
    first = swarm.api.snapshot
    token = first.cluster.monitoring.token
    assert [len(each.spec.ports) + len(each.spec.routes) for each in first.services] == [0, 0]
    swarm.file.write_text(swarm.run("monitoring config --grafana"))
    assert token not in swarm.file.read_text()
    assert b"{{ $labels.name }}" in first.table(kinds.CONFIG).by_name("swarm-monitoring_rules").spec.data
    assert "Changed" not in swarm.run(f"stack diff -c {swarm.file}")

    swarm.run("monitoring enable --detach --grafana")
    assert list(swarm.api.snapshot.table(kinds.SECRET)) == list(first.table(kinds.SECRET))
    own, outside = token_for_task_metrics(first.cluster.monitoring), swarm.run("monitoring scrape-config")
    assert token in outside and own not in outside + swarm.file.read_text()
    assert first.table(kinds.SECRET).by_name("swarm-monitoring-token").spec.data == own.encode()


def test_a_domain_always_has_a_login_or_a_password(swarm: Swarm) -> None:
    printed = swarm.run("monitoring config --domain a.test --grafana-domain b.test,login=ops")
    assert "a.test,port=9090,login=@admins" in printed and "b.test,port=3000,login=ops" in printed
    assert "login=" not in swarm.run("monitoring config --domain a.test,basic-auth=users")


def test_a_refused_command_leaves_nothing_behind(swarm: Swarm, tmp_path: Path) -> None:
    swarm.api.images["typo"] = NotFound("there is no image typo")
    for line, error, text in (
        ("enable --image typo", NotFound, "typo"),
        ("enable --domain a.test", FailedPrecondition, "console enable"),
        ("enable --domain a.test/metrics", InvalidArgument, "without a wildcard, path"),
        ("enable --alertmanager alerts:9093", InvalidArgument, "write http://HOST"),
        ("enable --alertmanager http://ann:secret@alerts", InvalidArgument, "without a user"),
        ("enable --alertmanager http://alerts:99999", InvalidArgument, "write http://HOST"),
        ("scrape-config --address https://a.test/", InvalidArgument, "is not HOST[:PORT]"),
        (f"scrape-config --output {tmp_path}", InvalidArgument, "new directory"),
        ("open --grafana", NotFound, "monitoring enable --grafana"),
    ):
        assert text in swarm.run(f"monitoring {line}", error.exit_code)
        assert not swarm.api.snapshot.cluster.HasField("monitoring") and not swarm.api.snapshot.table(kinds.SECRET)


def test_enable_ends_with_the_way_to_each_program(swarm: Swarm) -> None:
    swarm.run("console enable --domain console.test")
    said = swarm.run("monitoring enable --detach --grafana --domain a.test")
    assert "Prometheus is at https://a.test" in said and "monitoring open --grafana" in said


def test_enable_does_not_ask_whether_prometheus_is_a_database(swarm: Swarm) -> None:
    assert "swarm.database" not in swarm.run("monitoring enable --detach")


def test_config_prints_what_is_enabled(swarm: Swarm) -> None:
    defaults = swarm.run("monitoring config")
    swarm.run("console enable --domain console.test")
    flags = "--image own:1 --domain a.test,login=ops --grafana-domain b.test"
    flags += " --alertmanager http://alerts:9093 --alertmanager https://c.test/alerts"
    swarm.run("team create ops")
    swarm.run(f"monitoring enable --detach {flags}")
    assert swarm.run("monitoring config") == swarm.run(f"monitoring config {flags}") != defaults
    settings = yaml.safe_load(swarm.api.snapshot.table(kinds.CONFIG).by_name("swarm-monitoring_prometheus").spec.data)
    assert settings["alerting"]["alertmanagers"] == [
        {"scheme": "http", "path_prefix": "/", "static_configs": [{"targets": ["alerts:9093"]}]},
        {"scheme": "https", "path_prefix": "/alerts", "static_configs": [{"targets": ["c.test"]}]},
    ]


@pytest.mark.parametrize("separator", ["=", "\n    - "])
def test_enable_keeps_a_longer_retention(swarm: Swarm, separator: str) -> None:
    swarm.run("monitoring enable --detach")
    edited = swarm.run("monitoring config").replace("time=15d", f"time{separator}1y").replace("size=2GB", "size=50GB")
    swarm.file.write_text(edited)
    swarm.run(f"stack deploy --detach -c {swarm.file}")

    swarm.run("monitoring enable --detach --image newer:1")
    (prometheus,) = (each.spec.task.container for each in swarm.api.snapshot.services)
    assert prometheus.image == "newer:1"
    assert prometheus.args[2:] == ["--storage.tsdb.retention.time=1y", "--storage.tsdb.retention.size=50GB"]
    assert "time=1y" in swarm.run("monitoring config")


@pytest.mark.slow
@pytest.mark.parametrize("is_older", [False, True])
def test_enable_replaces_no_rules_of_the_user(swarm: Swarm, is_older: bool) -> None:
    def deploy(text: str) -> None:
        swarm.file.write_text(text)
        swarm.run(f"stack deploy --detach -c {swarm.file}")

    swarm.run("monitoring enable --detach --grafana")
    defaults = lzma.decompress(OF_LEVEL_10.read_bytes()).decode() if is_older else swarm.run("monitoring config")
    deploy(defaults.replace("alert: ", "alert: Own", 1))
    assert "would replace them" in swarm.run("monitoring enable --detach", FailedPrecondition.exit_code)
    assert b"alert: Own" in swarm.api.snapshot.table(kinds.CONFIG).by_name("swarm-monitoring_rules").spec.data
    deploy(defaults)
    swarm.run("monitoring enable --detach --grafana")
    settings = swarm.api.snapshot.table(kinds.CONFIG).by_name("swarm-monitoring_prometheus").spec.data
    assert b"sample_limit" in settings


@pytest.mark.slow
def test_enable_replaces_the_rules_of_another_version(
    swarm: Swarm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarm.run("monitoring enable --detach")
    (rules := tmp_path / "rules.yaml").write_text("groups: []")
    monkeypatch.setattr("orchestrator.monitoring.settings.RULES", rules)
    swarm.run("monitoring enable --detach")
    assert swarm.api.snapshot.table(kinds.CONFIG).by_name("swarm-monitoring_rules").spec.data == b"groups: []"
