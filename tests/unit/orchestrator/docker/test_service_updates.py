"""An update from one of Docker's clients changes only what the client has changed."""

from collections.abc import Callable
from typing import Any

import pytest
from swarm.specs.comparison import changed_settings
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import ServiceSummary

from orchestrator.docker.loose import put, taken
from orchestrator.docker.parts import CONTAINER_SPEC, Json
from orchestrator.docker.service_spec import shown_spec, with_defaults
from tests.support.docker_api.service_updates import plain, sent

START_FIRST = types.UPDATE_ORDER_START_FIRST
type Read = Callable[[ServiceSummary], Json]


def site(**settings: Any) -> ServiceSummary:
    """A service with safe updates, and with many settings that Docker lacks or writes in another way."""
    container = {
        "image": "web",
        "image_digest": f"sha256:{'a' * 64}",
        "env": ["Z=1", "A=2"],
        "no_new_privileges": True,
        "health": {"url": "http://localhost/", "interval": {"seconds": 7}, "start_interval": {"seconds": 1}},
        "secrets": [{"id": "2", "name": "s_key", "target": "key"}, {"id": "1", "name": "s_seed", "gzip": True}],
        "mounts": [
            {"type": types.MOUNT_TYPE_VOLUME, "source": "files", "target": "/z", "volume": {"subpath": "site"}},
            {"type": types.MOUNT_TYPE_BIND, "source": "/srv", "target": "/srv", "create_source": True},
            {"type": types.MOUNT_TYPE_TMPFS, "target": "/a", "tmpfs_uid": 7, "tmpfs_exec": True},
        ],
    }
    task = {
        "container": container,
        "networks": [{"network": "back", "virtual_ip": "10.0.0.9", "aliases": ["web", "shop"]}],
        "placement": {"constraints": ["node.role==worker"], "avoid": [{}]},
        "limits": {"memory_bytes": 1 << 30, "swap_bytes": 1 << 30},
        "reservations": {"nano_cpus": 1, "shared": [{"kind": "gpu", "count": 1}]},
    }
    routes = [{"domain": "a.test"}, {"domain": "b.test", "label": "swarm.domain", "label_text": "b.test"}]
    spec = types.ServiceSpec(name="web", mode={"replicated": {"replicas": 2}}, task=task, routes=routes, **settings)
    return ServiceSummary(service=types.Service(spec=spec), safe_order=START_FIRST)


def inspected(summary: ServiceSummary) -> Json:
    return with_defaults(shown_spec(summary.service.spec), summary)


@pytest.mark.parametrize("read", [plain, inspected])
@pytest.mark.parametrize("stops_first", [False, True])
@pytest.mark.parametrize("settings", [{}, {"update": {"order": START_FIRST}}, {"docker_defaults": True}])
def test_a_spec_that_is_sent_back_changes_nothing(read: Read, stops_first: bool, settings: Any) -> None:
    summary = site(**settings)
    summary.ignores_start_first = stops_first
    assert sent(read(summary), summary) == summary.service.spec


@pytest.mark.parametrize("read", [plain, inspected])
@pytest.mark.parametrize(
    ("path", "value", "changed"),
    [
        ("TaskTemplate.ForceUpdate", 1, {"restart counter"}),
        ("UpdateConfig.Delay", 10**9, {"update.delay"}),
        ("UpdateConfig.FailureAction", "pause", {"update.failure_action"}),
        ("UpdateConfig.Parallelism", 0, {"update.all_at_once"}),
        ("TaskTemplate.RestartPolicy.MaxAttempts", 3, {"restart.max_attempts"}),
        ("TaskTemplate.Placement", {}, {"constraint node.role==worker"}),
        ("TaskTemplate.Resources.Reservations", {}, {"reservations.nano_cpus"}),
        ("TaskTemplate.Resources.Limits", {}, {"limits.memory_bytes", "limits.swap_bytes"}),
        (f"{CONTAINER_SPEC}.Healthcheck", None, {"container.health.interval", "container.health.start_interval"}),
        (f"{CONTAINER_SPEC}.Healthcheck.Test", ["NONE"], {"container.health.test", "container.health.url"}),
        ("Labels", {}, {"route b.test"}),
        ("Labels", {"swarm.domain": "c.test"}, {"route b.test", "route c.test"}),
    ],
)
def test_only_the_named_setting_changes(read: Read, path: str, value: Any, changed: set[str]) -> None:
    summary = site()
    document = read(summary)
    put(document, path, value)
    assert changed_settings(summary.service.spec, sent(document, summary)) == changed


def test_a_time_near_its_default_arrives_whole() -> None:
    document = inspected(site())
    document["UpdateConfig"]["Monitor"] = 5_500_000_000
    assert sent(document, site()).update.monitor.ToMilliseconds() == 5500


def test_a_default_that_the_user_names_is_written() -> None:
    flag, file = plain(site()), inspected(site())
    flag["UpdateConfig"]["FailureAction"] = "rollback"
    del file["TaskTemplate"]["Runtime"]
    for document in (flag, file):
        assert sent(document, site()).update.failure_action == types.FAILURE_ACTION_ROLLBACK


def test_inspect_shows_the_values_that_apply() -> None:
    def applied(summary: ServiceSummary) -> tuple[str, str, str]:
        shown = inspected(summary)
        return shown["UpdateConfig"]["Order"], shown["UpdateConfig"]["FailureAction"], shown["RollbackConfig"]["Order"]

    assert applied(site()) == ("start-first", "rollback", "start-first")
    database = site(update={"order": START_FIRST}, rollback={"order": START_FIRST}, docker_defaults=True)
    database.ClearField("safe_order")
    database.ignores_start_first = True
    assert applied(database) == ("stop-first", "pause", "stop-first")


def test_lists_in_another_order_and_networks_by_name_change_nothing() -> None:
    document = plain(site())
    for name in ("Env", "Secrets", "Mounts"):
        document["TaskTemplate"]["ContainerSpec"][name].reverse()
    document["TaskTemplate"]["Networks"][0]["Aliases"].reverse()
    document["TaskTemplate"]["Networks"][0]["Target"] = "s_back"
    assert sent(document, site()) == site().service.spec


def test_a_client_that_adds_to_a_list_leaves_the_other_items_alone() -> None:
    document, before = plain(site()), site().service.spec.task
    document["TaskTemplate"]["ContainerSpec"]["Secrets"].append({"SecretID": "3", "SecretName": "more"})
    document["TaskTemplate"]["Networks"].append({"Target": "front"})
    after = sent(document, site()).task
    assert after.container.secrets[:2] == list(before.container.secrets)
    assert [each.virtual_ip for each in after.networks] == ["10.0.0.9", ""]


def test_an_old_client_keeps_the_settings_that_it_cannot_read() -> None:
    document = plain(site())
    container = document["TaskTemplate"]["ContainerSpec"]
    volume, bind, tmpfs = container["Mounts"]
    for path in ("Healthcheck.StartInterval", "Privileges.NoNewPrivileges"):
        taken(container, path)
    del volume["VolumeOptions"]["Subpath"], bind["BindOptions"], tmpfs["TmpfsOptions"]
    assert sent(document, site(), (1, 41)) == site().service.spec
    removed = {"container.health.start_interval", "container.no_new_privileges", "mount /z"}
    assert changed_settings(site().service.spec, sent(document, site())) == removed


def test_only_a_client_that_has_read_the_label_of_a_gap_removes_it() -> None:
    summary = site(labels={"swarm.gaps": "x-backup", "team": "a"})
    document = plain(summary) | {"Labels": {}}
    assert not sent(document, summary).labels
    del document["TaskTemplate"]["Runtime"]
    assert sent(document, summary).labels == {"swarm.gaps": "x-backup"}
