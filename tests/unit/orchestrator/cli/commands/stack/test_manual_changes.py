"""What a deployment does to the changes of other commands, from the command line to the real API."""

import pytest
from swarm.specs.scheduling.modes import current_replicas

from orchestrator.cli.commands.stack import deploy
from orchestrator.stacks.states import is_finished
from tests.support.cli.releases import Swarm, swarm
from tests.support.waiting import eventually

__all__ = ["swarm"]

HEADING = "Warning: deploying these files undoes manual changes:"
QUICK = "update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}"
AUTOSCALE = "x-autoscale: {max: 4, cpus: 0.5},"
MANIFEST = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec: {%s template: {spec: {containers: [{name: web, image: web}]}}}
"""


def files(under_deploy: str = "", keys: str = "", image: str = "web:1", name: str = "web") -> str:
    return f"services:\n  {name}: {{image: '{image}', {keys} deploy: {{{under_deploy} {QUICK}}}}}\n"


def undone(printed: str) -> list[str]:
    lines = printed.partition(HEADING)[2].splitlines()[1:]
    assert all(len(line) <= 80 for line in lines if line.startswith("  "))
    return [line.strip() for line in lines if line.startswith("  ") and line[2] not in "+-~"]


def replicas(swarm: Swarm, name: str = "s_web") -> tuple[int, int]:
    """In the spec, and now."""
    (service,) = swarm.api.snapshot.services.named(name)
    return service.spec.mode.replicated.replicas, current_replicas(service)


@pytest.mark.slow
def test_each_undone_change_is_named_and_no_change_of_the_files(swarm: Swarm) -> None:
    swarm.deploy(files("replicas: 2,", "environment: {A: one, B: one, C: one},"))
    swarm.run(
        "service update -q --replicas 3 --env-add A=sesame --env-add D=sesame --env-rm B --image web:9 --user me s_web"
    )
    swarm.run("service update -q --limit-memory 64m --label-add team=blue --args --password=sesame s_web")
    text = files("replicas: 2,", "environment: {A: one, B: one, C: two}, user: me, working_dir: /app,")
    swarm.file.write_text(text)
    for printed in (swarm.run(f"stack diff -c {swarm.file} s"), swarm.deploy(text, "-q --detach")):
        assert "sesame" not in printed
        assert sorted(undone(printed)) == [
            "web: args",
            "web: image web:9 → web:1",
            "web: label team",
            "web: limits memory 64MiB → none",
            "web: replicas 3 → 2",
            "web: variables A, B, D",
        ]
    assert HEADING not in swarm.deploy(files())


@pytest.mark.slow
def test_a_change_is_still_named_after_other_releases_have_recorded_it(swarm: Swarm) -> None:
    swarm.deploy(files("replicas: 1,"))
    swarm.run("service scale -d s_web=3")
    assert HEADING not in swarm.deploy(files(name="other"))
    assert undone(swarm.deploy(files("replicas: 1,", image="bad"), code=7))[0] == "web: replicas 3 → 1"
    assert replicas(swarm) == (3, 3)
    assert undone(swarm.deploy(files("replicas: 1,", image="web:2"))) == ["web: replicas 3 → 1"]
    swarm.deploy(files("replicas: 2,", image="bad"), code=7)
    assert HEADING not in swarm.deploy(files("replicas: 2,", image="web:3"))


@pytest.mark.slow
def test_a_rollback_that_interrupted_a_release_is_named(swarm: Swarm) -> None:
    swarm.deploy(files())
    swarm.deploy(files(image="slow"), "--detach")
    eventually(lambda: swarm.api.snapshot.services.by_name("s_web").spec.task.container.image == "slow")
    swarm.run("service rollback -q s_web")
    eventually(lambda: all(map(is_finished, swarm.api.snapshot.releases)))
    assert undone(swarm.deploy(files(image="slow"), "-q --detach")) == ["web: image web:1 → slow"]


@pytest.mark.slow
def test_a_rollback_a_removal_and_new_content_are_named(swarm: Swarm) -> None:
    def both(image: str) -> str:
        other = files(keys="secrets: [key],", name="other").removeprefix("services:")
        return files(image=image) + other + "secrets: {key: {content: one}}"

    swarm.deploy(both("web:1"))
    swarm.deploy(both("web:2"))
    swarm.run("service rollback -q s_web")
    swarm.run("service rm s_other")
    swarm.file.write_text("two")
    swarm.run(f"secret update s_key {swarm.file}")
    assert undone(swarm.deploy(both("web:2"), "-q --detach")) == [
        "web: image web:1 → web:2",
        "other: its removal",
        "secret key: its content",
    ]
    for content, lines in (("three", ["secret key: its content"]), ("four", [])):
        eventually(lambda: all(map(is_finished, swarm.api.snapshot.releases)))  # only then do the managers report drift
        swarm.file.write_text("four")
        swarm.run(f"secret update s_key {swarm.file}")
        assert undone(swarm.deploy(both("web:2").replace("one", content), "-q --detach")) == lines


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 3])
def test_a_count_that_the_files_do_not_state_stays(swarm: Swarm, count: int) -> None:
    swarm.deploy(files())
    swarm.run(f"service scale -d s_web={count}")
    assert "No difference" in swarm.run(f"stack diff -c {swarm.file} s")
    printed = swarm.deploy(files(image="web:2"))
    assert f"s_web keeps {count} replicas" in printed and HEADING not in printed
    assert replicas(swarm) == (count, count)
    swarm.deploy(files(keys="scale: 2,"))
    swarm.deploy(files())
    assert replicas(swarm) == (2, 2)


@pytest.mark.slow
def test_autoscaling_comes_and_goes_without_a_change_of_the_count(swarm: Swarm) -> None:
    for keys, expected in (
        ("replicas: 3,", (3, 3)),
        (AUTOSCALE, (1, 3)),
        ("", (3, 3)),
        (f"replicas: 3, {AUTOSCALE}", (3, 3)),
        (AUTOSCALE.replace("4", "2"), (2, 2)),
    ):
        swarm.deploy(files(keys))
        assert replicas(swarm) == expected, keys


def test_a_stopped_service_keeps_its_count_and_a_new_sidecar_joins_each_replica(swarm: Swarm) -> None:
    swarm.deploy(files("replicas: 3,"))
    swarm.run("service stop s_web")
    swarm.deploy(files() + "  side: {image: x, network_mode: 'service:web'}", "-q --detach")
    assert swarm.api.snapshot.services.named("s_web")[0].stopped
    assert replicas(swarm) == replicas(swarm, "s_side") == (3, 3)


def test_a_manifest_without_replicas_keeps_them(swarm: Swarm) -> None:
    for keys, count in (("", 1), ("replicas: 2,", 2), ("", 2), ("replicas: 1,", 1)):
        swarm.deploy(MANIFEST % keys, "-q --detach")
        assert replicas(swarm) == (count, count)


def test_a_change_during_the_builds_is_named(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    def build(*_: object, **__: object) -> dict[str, object]:
        swarm.run("service update -d --env-add FIX=1 s_web")
        return {}

    swarm.deploy(files())
    monkeypatch.setattr(deploy, "build_images", build)
    assert undone(swarm.deploy(files(keys="build: {dockerfile_inline: FROM x},"))) == ["web: variable FIX"]


def test_a_count_that_changes_during_the_builds_stays(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    def build(*_: object, **__: object) -> dict[str, object]:
        swarm.run("service scale -d s_web=3")
        return {}

    swarm.deploy(files())
    monkeypatch.setattr(deploy, "build_images", build)
    swarm.deploy(files(keys="build: {dockerfile_inline: FROM x},"))
    assert replicas(swarm) == (3, 3)
