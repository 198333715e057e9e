"""One comparison says what a deployment would leave behind. It reads no names of programs or settings."""

from collections.abc import Sequence

import pytest
from swarm.basics.names import DATABASE_LABEL, STACK_LABEL
from swarm.specs.storage.replacements import left_mounts
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot
from orchestrator.features.delivery.releases.left_data import describe_data_left_behind
from orchestrator.stacks.handover import taken_data
from orchestrator.stacks.model import Stack


def spec(name: str, *mounts: str, image: str = "db:1", env: Sequence[str] = (), role: str = "") -> types.ServiceSpec:
    """Each mount is SOURCE:TARGET, or SOURCE:TARGET:ro."""
    made = types.ServiceSpec(name=name, labels={STACK_LABEL: "s"} | ({DATABASE_LABEL: role} if role else {}))
    made.mode.replicated.replicas, made.task.container.image = 1, image
    made.task.container.env.extend(env)
    for source, target, *flags in (each.split(":") for each in mounts):
        kind = types.MOUNT_TYPE_BIND if source.startswith("/") else types.MOUNT_TYPE_VOLUME
        made.task.container.mounts.add(type=kind, source=source, target=target, read_only=bool(flags))
    return made


def risks(before: types.ServiceSpec, *after: types.ServiceSpec) -> list[str]:
    snapshot = Snapshot().with_changes([Create(types.Service(id="old", spec=before))])
    return describe_data_left_behind(snapshot, Stack("s", services=list(after)), prune=True)


@pytest.mark.parametrize(
    ("new", "prune", "is_replaced"),
    [
        (spec("s_new", "other:/data", image="unrelated:1"), True, True),
        (spec("s_new", "other:/data", image="docker.io/vaultwarden/server:2"), False, True),
        (spec("s_new", "other:/data", image="goauthentik/server:1"), False, False),
        (spec("s_new", "other:/elsewhere"), True, False),
        (spec("s_new", "data:/data"), True, False),
    ],
)
def test_which_new_service_takes_the_place_of_one_that_the_files_no_longer_name(
    new: types.ServiceSpec, prune: bool, is_replaced: bool
) -> None:
    old = spec("s_old", "data:/data", image="vaultwarden/server:1")
    assert any(each.new for each in left_mounts([old], [new], prune=prune)) == is_replaced


@pytest.mark.parametrize(
    ("after", "prune", "is_left"),
    [
        (spec("s_db", image="db:2"), True, False),
        (spec("s_db", "named:/data"), False, True),
        (spec("s_new", image="built"), True, True),
        (spec("s_new"), False, True),
        (spec("s_new", image="unrelated"), False, False),
    ],
)
def test_an_anonymous_volume_is_left_for_a_named_one_or_a_new_service(
    after: types.ServiceSpec, prune: bool, is_left: bool
) -> None:
    seen = {"s_db": spec("", "s_db.1.anonymous:/data").task.container.mounts}
    assert any(left_mounts([spec("s_db")], [after], prune=prune, anonymous=seen)) == is_left


@pytest.mark.parametrize(("role", "is_risk"), [("true", True), ("", True), ("false", False)])
@pytest.mark.parametrize("change", ["mount", "path"])
def test_only_an_application_may_drop_a_directory_or_change_a_path(role: str, is_risk: bool, change: str) -> None:
    before = spec("s_db", "/srv/db:/data", env=["STORE=/data/1"], role=role)
    after = spec("s_db", role=role) if change == "mount" else spec("s_db", "/srv/db:/data", env=["STORE=/data/2"])
    assert bool(risks(before, after)) == is_risk


@pytest.mark.parametrize(
    ("setting", "is_risk"),
    [
        ("HOME_OF_FILES=/elsewhere", True),
        ("URL=/other", False),
        ("CONFIG=/etc/db.conf", False),
        ("PASSWORD_FILE=/run/secrets/db", False),
        ("CERTIFICATE=/certificates/db.pem", False),
        ("SCRATCH=/tmp", False),
        ("STORE=/data", False),
    ],
)
def test_a_new_setting_is_a_risk_if_data_could_go_there(setting: str, is_risk: bool) -> None:
    mounts = "data:/data", "certificates:/certificates:ro"
    assert bool(risks(spec("s_db", *mounts, env=["URL=/"]), spec("s_db", *mounts, env=[setting]))) == is_risk


@pytest.mark.parametrize(("mount", "is_risk"), [("data:/data", False), ("data:/data:ro", True), ("data:/other", True)])
def test_data_passes_only_to_a_new_writer_at_the_same_path(mount: str, is_risk: bool) -> None:
    assert bool(risks(spec("s_db", "data:/data"), spec("s_new", mount))) == is_risk


def test_a_directory_is_handed_over_whatever_the_images_are_called() -> None:
    old, new = spec("s_db", "/srv/db:/data", image="s_db"), spec("s_pg", "/srv/db:/data", image="s_pg")
    assert list(taken_data(old, [new], {old.name: old}, with_logs=False)) == [("/srv/db", new)]
