"""A pattern gives its copies and backups to the volumes that match it."""

import json
from itertools import count

import pytest
from swarm.basics.errors import InUse, PermissionDenied
from swarm.basics.names import FRESH_LABEL, QUORUM_LABEL, superseded_volume
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Stack
from swarm.v1.teams_pb2 import Team

from orchestrator.core.objects.backups import check_secret_unused_by_backups
from orchestrator.core.store import Create, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.teams.admission import check_changes
from orchestrator.core.volumes.patterns import apply_patterns
from tests.support.snapshots.volumes import node, service, task, world
from tests.support.volumes.two_nodes import Swarm, swarm

__all__ = ["swarm"]

IDS = count()


def pattern(name: str = "user-*", copies: int = 1) -> types.VolumePattern:
    return types.VolumePattern(id=name, spec={"name": name, "copies": {"count": copies}})


def holding(number: int, *names: str, down: bool = False, empty: bool = False) -> types.Node:
    made = node(number, down=down)
    made.description.used_volumes.extend(types.UsedVolume(name=name, empty=empty) for name in names)
    made.given.names.extend(names)
    return made


def settled(snapshot: Snapshot) -> Snapshot:
    snapshot = snapshot.with_changes(apply_patterns(snapshot, lambda: f"v{next(IDS)}"))
    assert not apply_patterns(snapshot, lambda: "again")
    return snapshot


def copies(snapshot: Snapshot) -> dict[str, int]:
    return {each.spec.name: each.spec.copies.count for each in settled(snapshot).volumes}


def test_the_most_precise_pattern_applies() -> None:
    snapshot = world(holding(1, "user-ann", "user-big-bob", "other"), pattern(), pattern("user-big-*", 2))
    assert copies(snapshot) == {"user-ann": 1, "user-big-bob": 2}
    assert copies(settled(snapshot).with_changes([Remove(kinds.VOLUME_PATTERN, "user-big-*")])) == copies(snapshot)


def test_volumes_follow_their_pattern_until_they_get_settings_of_their_own() -> None:
    own = types.Volume(id="own", spec={"name": "user-cy"})
    moved = types.Volume(id="moved", spec={"name": "user-di"}, home={"node_id": "n1"}, model={})
    snapshot = settled(world(holding(1, "user-ann", "user-bob", "user-cy", "user-di"), own, moved, pattern()))
    bob, changed = copy_of(snapshot.volumes.by_name("user-bob")), copy_of(snapshot.get(kinds.VOLUME_PATTERN, "user-*"))
    bob.spec.copies.count, changed.spec.copies.count = 3, 2
    snapshot = snapshot.with_changes([Update(bob), Update(changed)])
    assert copies(snapshot) == {"user-ann": 2, "user-bob": 3, "user-cy": 0, "user-di": 2}


def test_what_cannot_have_copies_is_left_out() -> None:
    cache, everywhere, spread, member = (service(name, f"user-{name}") for name in ("cache", "all", "spread", "member"))
    cache.spec.task.container.mounts[0].volume.spec.labels[FRESH_LABEL] = "true"
    getattr(everywhere.spec.mode, "global").SetInParent()
    spread.spec.mode.replicated.replicas, spread.spec.task.placement.max_replicas_per_node = 2, 1
    member.spec.labels[QUORUM_LABEL] = "db"
    failing_over = pattern("user*")
    failing_over.spec.copies.failover.seconds = 60
    names = ("user-cache", "user-all", "user-spread", "user-member", "user-twice", "user-late", "user-preview_data")
    snapshot = world(
        holding(1, "user-ann", superseded_volume("user-ann", 0), *names),
        holding(2, "user-twice"),
        holding(3, "user-away", down=True),
        holding(4, "user-ann", "user-unused", empty=True),
        *(
            cache,
            everywhere,
            spread,
            member,
            service("late", "user-late"),
            task(1, "n1", "late"),
            task(2, "n2", "late"),
        ),
        Stack(id="clone", spec={"name": "user-preview"}, copy={"source": "shop"}),
        failing_over,
    )
    assert copies(snapshot) == {"user-ann": 1}


def test_a_pattern_stays_within_its_team() -> None:
    teams = [Team(id=name, spec={"name": name}) for name in ("shop", "blog")]
    snapshot = world(holding(1, "shop-data", "blog-data", "data"), *teams, pattern("*"))
    own = Create(pattern("shop-*", 2))
    check_changes(snapshot, [own], ["shop"])
    assert copies(snapshot.with_changes([own])) == {"shop-data": 2, "data": 1}

    foreign_secret = pattern("shop-*")
    foreign_secret.spec.backups.secret = "blog-key"
    for each in (pattern("blog-*"), pattern("shop*"), pattern("**"), foreign_secret):
        with pytest.raises(PermissionDenied):
            check_changes(snapshot, [Create(each)], ["shop"])


def test_the_secret_of_its_backups_stays() -> None:
    backed_up = pattern()
    backed_up.spec.backups.MergeFrom(types.BackupPlan(target="/backups", secret="key"))
    with pytest.raises(InUse, match=r"volume update 'user-\*' --backup-to none"):
        check_secret_unused_by_backups(world(backed_up), types.Secret(spec={"name": "key"}))


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("create user-*", "sets neither copies nor backups"),
        ("create --copies 1 user/*", "is not a pattern"),
        ("create --copies 1 -o type=tmpfs -o device=tmpfs user-*", "cannot choose their driver or options"),
        ("create --backup-to /backups --backup-secret gone user-*", "gone"),
        ("update --copies 2 user-*", "volume create --copies 1 'user-*'"),
        ("rm user-*", "was not found"),
        ("rm --node w1 user-*", "leave out --node"),
    ],
)
def test_bad_input(swarm: Swarm, line: str, error: str) -> None:
    done = swarm.run("volume", *line.split())
    assert done.code and error in done.errors


def test_the_commands_of_volumes_take_a_pattern(swarm: Swarm) -> None:
    file = swarm.make("w1", "user-ann") / "notes"
    file.write_text("mine")
    for _ in range(2):
        assert swarm.run("volume", "create", "--copies", "1", "user-*").output == b"user-*\n"
    assert swarm.run("volume", "update", "--copies", "2", "user-*").code == 0
    (shown,) = json.loads(swarm.run("volume", "inspect", "user-*").output)
    assert (
        "user-ann" in str(shown)
        and next(iter(swarm.api.api.snapshot.table(kinds.VOLUME_PATTERN))).spec.copies.count == 2
    )
    assert b"(pattern for 0 volumes; not for user-ann)" in swarm.run("volume", "ls").output
    assert swarm.names() == ["user-ann"], "scripts get only volumes"
    assert "Its volumes stay" in swarm.run("volume", "rm", "user-*").errors
    assert file.exists() and b"pattern" not in swarm.run("volume", "ls").output


@pytest.mark.parametrize("role", [types.NODE_ROLE_WORKER, types.NODE_ROLE_MANAGER])
def test_a_mere_claim_of_a_worker_does_not_get_the_secret_of_the_backups(role: int) -> None:
    backed_up, holder = pattern(), holding(1, "user-ann")
    backed_up.spec.backups.target, backed_up.spec.backups.secret = "/backups", "restic"
    holder.role = role
    holder.description.used_volumes.add(name="user-claimed")
    assert ("user-claimed" in copies(world(holder, backed_up))) == (role == types.NODE_ROLE_MANAGER)
    assert "user-ann" in copies(world(holder, backed_up))
    assert "user-claimed" in copies(world(holder, pattern()))
