"""The advice, the forecast and the backups for services that replicate their own data."""

import pytest
from swarm.basics.clock import timestamp
from swarm.v1.control_pb2 import RestoreStackRequest

from orchestrator.api.restores.plan import plan_restore
from orchestrator.core.volumes.backups.sets import backup_groups
from orchestrator.features.forecast.maintenance import maintenance_status_of
from tests.support.simulations.advice.cases import Advice, advised, change, follows, found, lose
from tests.support.simulations.advice.user import BACKUPS, User, user
from tests.support.simulations.control_plane.forecasts import managers

__all__ = ["user"]

FAILOVER = {"x-copies": {"count": 1, "failover": "1m"}}
LABEL = {"swarm.quorum": "db"}
HARMFUL = ("--failover", "volume restore", "stack restore", "restored volume", "keep them on one node")


def with_slots(labels: dict[str, str] = LABEL, name: str = "shop_data-{{.Task.Slot}}", **volume: object) -> dict:
    deploy = {"replicas": 3, "labels": labels, "update_config": {"monitor": "1s"}}
    service = {"image": "good", "volumes": ["data:/data"], "deploy": deploy}
    return {"services": {"db": service}, "volumes": {"data": {"name": name, **volume}}}


def three_services(labels: dict[str, str] = LABEL, **volume: object) -> dict:
    def service(number: int) -> dict:
        placement = {"constraints": [f"node.hostname == n{number + 1}"]}
        deploy = {"labels": labels, "placement": placement, "update_config": {"monitor": "1s"}}
        return {
            "image": "good",
            "command": ["--peers=db1,db2,db3"],
            "volumes": [f"data{number}:/data"],
            "deploy": deploy,
        }

    return {
        "services": {f"db{number}": service(number) for number in (1, 2, 3)},
        "volumes": {f"data{number}": dict(volume) for number in (1, 2, 3)},
    }


def report_volumes(user: User) -> None:
    """As real agents do."""
    for task in user.world.serving(user.world.service("db").id):
        name, node = f"shop_data-{task.slot}", user.world.snapshot.nodes[task.node_id]
        change(user.world, node, description={"used_volumes": [{"name": name, "used_at": timestamp(user.world.now)}]})


def spare_of(user: User) -> str:
    return max({*user.world.agents} - {*user.hosts()})


@pytest.mark.parametrize("files", [three_services(), with_slots(), with_slots(**BACKUPS)])
def test_the_forecast_counts_the_majority(user: User, files: dict) -> None:
    user.deploy(files)
    first, second, _ = sorted(user.hosts(), reverse=True)

    one = user.says(f"status --without {first}")
    assert "would keep a majority, 2 of 3 members, and so all its data" in one and "lose" not in one

    user.world.crash(first)
    user.world.run(30)
    user.terminal._exit_codes(["status", "--without", second])
    two = " ".join(user._capsys.readouterr().out.split())
    assert "would not return by itself: its quorum db would keep only 1 of 3 members" in two
    assert not [each for each in HARMFUL if each in one + two]


@pytest.mark.parametrize("files", [three_services({}), with_slots({}), three_services({}, **FAILOVER)])
def test_without_the_label_everything_says_that_it_guesses(user: User, files: dict) -> None:
    assert user.deploy(files).count("add `swarm.quorum: NAME`") == 1
    assert "swarm.quorum" not in user.deploy(files)
    host = max(user.hosts())

    user.terminal._exit_codes(["status", "--without", host])
    forecast = " ".join(user._capsys.readouterr().out.split())
    assert "that is a guess" in forecast and not [each for each in HARMFUL if each in forecast]

    lose(user.world, host)
    (waits,) = found(user.terminal, "service:waits-for-data")
    assert "can destroy the data of the other members" in waits.advice.partition("swarmctl")[0]


@follows("service:waits-for-data")
@pytest.mark.parametrize("files", [with_slots(**BACKUPS), with_slots(), three_services()])
def test_a_lost_member_is_replaced_by_an_empty_one(user: User, finding: str, files: dict) -> None:
    user.deploy(files)
    lose(user.world, max(user.hosts()))

    (waits,) = found(user.terminal, finding)
    assert waits.problem.endswith("still has its majority: 2 of 3 members are healthy")
    assert "critical" not in {each.severity for each in user.terminal.findings()}
    assert "loses its data" in waits.advice.partition("swarmctl")[0]
    assert not [each for each in HARMFUL if each in user.all_advice()]
    assert "--constraint-add" not in user.all_advice()
    Advice(user.terminal, waits.advice).enter("promote --empty")
    user.world.run(60)
    assert len(user.hosts()) == 3 and not found(user.terminal, finding)


@follows("service:no-majority")
def test_a_quorum_without_its_majority_is_down(user: User, finding: str) -> None:
    user.deploy(with_slots())
    lost = sorted(user.hosts())[1:]
    for host in lost:
        lose(user.world, host)

    (down,) = found(user.terminal, finding)
    assert down.severity == "critical" and "1 of 3 members is healthy" in down.problem
    assert "promote --empty" not in " ".join(each.advice for each in user.terminal.findings())
    with advised(user.terminal, finding, "bring their nodes back"):
        for host in lost:
            user.world.heal(host)


def test_a_host_that_a_quorum_needs_is_not_given_up_without_a_warning(user: User) -> None:
    user.deploy(with_slots())
    report_volumes(user)
    _, second, third = sorted(user.hosts())
    warning = "the quorum db has no majority, and may never regain it without the volume shop_data-"
    user.world.crash(second)
    user.world.crash(third)
    user.world.run(10)

    (down,) = found(user.terminal, "service:no-majority")
    assert down.advice.startswith("bring their nodes back")
    hosts = found(user.terminal, "node:down")
    assert len(hosts) == 2 and all(warning in each.advice.partition("swarmctl")[0] for each in hosts)
    assert warning in user.says(f"node rm --force {third}")


def test_a_replacement_says_that_a_member_waits_for_its_data(user: User) -> None:
    user.deploy(with_slots())
    report_volumes(user)
    spare, host = spare_of(user), max(user.hosts())
    lose(user.world, host)
    user.says(f"node rm --force {host}")
    user.world.run(5)

    (shortage,) = maintenance_status_of(
        user.world.snapshot, user.world.snapshot.nodes[spare], managers("n1"), 0
    ).shortages
    assert "and waits for its data; `swarmctl status`" in shortage.problem


def test_only_a_lost_majority_is_restored_from_backups(user: User) -> None:
    user.deploy(with_slots(**BACKUPS))
    at = timestamp(user.world.now)
    for volume in user.volumes().values():
        change(user.world, volume, backup={"contents_at": at, "sets": [{"at": at}]})
    _, second, third = sorted(user.hosts())

    lose(user.world, third)
    assert "restore" not in user.all_advice()

    lose(user.world, second)
    (down,) = found(user.terminal, "service:no-majority")
    assert down.advice.endswith("lose all later writes: swarmctl stack restore shop")


@pytest.mark.parametrize("files", [with_slots(**{"x-copies": {"count": 1}}), with_slots()])
def test_the_removal_of_its_node_neither_rewinds_nor_empties_a_member(user: User, files: dict) -> None:
    user.deploy(files)
    report_volumes(user)
    for name, volume in user.volumes().items():
        held = {"name": name, "generation": volume.home.generation, "contents_at": timestamp(user.world.now)}
        change(user.world, user.world.snapshot.nodes[volume.copies[0].node_id], description={"volumes": [held]})
    host = max(user.hosts())
    lose(user.world, host)
    (down,) = found(user.terminal, "node:down")
    warning = down.advice.partition("swarmctl")[0]
    assert "first recover shop_data-" in warning and "give up the data" in warning

    assert "`swarmctl status`" in user.says(f"node rm --force {host}")
    user.world.run(120)

    assert len(user.hosts()) == 2
    (waits,) = found(user.terminal, "service:waits-for-data")
    assert waits.advice.count("swarmctl") == 1 and "promote --empty" in waits.advice


def test_every_way_to_failover_is_refused(user: User) -> None:
    user.write(with_slots(**FAILOVER))
    assert "cannot have failover" in user.refusal("stack deploy shop")
    assert not user.volumes()

    user.deploy(with_slots({}, **FAILOVER))
    assert "cannot have failover" in user.refusal("service update -d --label-add swarm.quorum=db shop_db")
    mount = "--mount type=volume,source=shop_data-2,target=/data"
    assert "cannot have failover" in user.refusal(
        f"service create -d --name other --label swarm.quorum=db {mount} good"
    )
    user.write(with_slots())  # without the key, its copies stay as they are
    assert "cannot have failover" in user.refusal("stack deploy shop")

    user.deploy(with_slots(**{"x-copies": {"count": 1}}))
    assert "cannot have failover" in user.refusal("volume update --failover 1m shop_data-3")
    assert "cannot have failover" in user.refusal("volume create --copies 1 --failover 1m shop_data-14")


@pytest.mark.parametrize("check", [{"x-readiness": {"command": "true"}}, {"healthcheck": {"test": ["CMD", "true"]}}])
def test_members_without_a_check_get_a_warning(user: User, check: dict) -> None:
    files = with_slots()
    assert "add a readiness check (x-readiness" in user.deploy(files)
    files["services"]["db"] |= check
    assert "no health check" not in user.deploy(files)


def test_the_volume_of_each_slot_gets_the_backups_of_the_files(user: User) -> None:
    user.deploy(with_slots(**BACKUPS))
    user.says("service scale -d shop_db=4")
    user.world.run(30)
    assert {name: each.spec.backups.target for name, each in user.volumes().items()} == {
        f"shop_data-{slot}": "/backups" for slot in (1, 2, 3, 4)
    }

    user.says("volume update --backup-schedule @hourly shop_data-2")
    for volume in user.volumes().values():
        change(user.world, volume, backup={"contents_at": timestamp(user.world.now)})
    assert [len(volumes) for _, volumes in backup_groups(user.world.snapshot)] == [4]

    user.deploy(with_slots(**{"x-backups": {"to": "/other", "secret": "vault"}}))
    assert {each.spec.backups.target for each in user.volumes().values()} == {"/other"}


def test_a_name_that_depends_on_the_node_cannot_have_backups(user: User) -> None:
    user.write(with_slots(name="data-{{.Node.ID}}", **BACKUPS))
    assert "use only {{.Task.Slot}} and {{.Service.Name}}" in user.refusal("stack deploy shop")


def test_a_restore_keeps_the_members_apart_and_warns_if_it_leaves_one_out(user: User) -> None:
    user.deploy(with_slots(**BACKUPS))
    for host in sorted(user.hosts())[1:]:
        lose(user.world, host)
    tags = ["set=x", *(f"with={name}" for name in user.volumes())]
    chosen = [
        {"name": name, "backup": {"id": "1", "contents_at": timestamp(1), "tags": tags}} for name in user.volumes()
    ]

    whole = plan_restore(user.world.snapshot, RestoreStackRequest(name="shop", volumes=chosen))
    part = plan_restore(user.world.snapshot, RestoreStackRequest(name="shop", volumes=chosen[1:]))

    assert len({each.node_id for each in whole.volumes}) == 3
    assert ["do not return to one moment" in " ".join(each.warnings) for each in (whole, part)] == [False, True]
