"""Plans, executed with the managers' own decision functions on a snapshot. So a step in the wrong order raises."""

import json
import random
from collections.abc import Sequence
from typing import Any

import pytest
from swarm.basics.errors import AlreadyExists, FailedPrecondition, NotFound
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import Create, Step, merged, plan, removals
from tests.support.https.secrets import certificate_pem
from tests.support.stacks.compose import stack
from tests.support.stacks.planning import Swarm


def shown(steps: Sequence[Step]) -> list[str]:
    return [
        f"{type(step).__name__} {step.kind} {(step.spec if isinstance(step, Create) else step.stored.spec).name}"
        for step in steps
    ]


SHOP = """
services:
  web: {image: x, depends_on: [db], configs: [site], ports: ['80:80']}
  db: {image: x, secrets: [key], volumes: ['rows:/rows']}
volumes: {rows: {x-copies: 1}}
secrets: {key: {environment: KEY}}
configs: {site: {content: old}}
"""


def test_objects_are_created_before_the_services_that_need_them() -> None:
    planned = Swarm().plan(SHOP)
    assert shown(planned.steps) == [
        "Create network s_default", "Create volume s_rows", "Create secret s_key", "Create config s_site",
        "Create service s_db", "Create service s_web",
    ]  # fmt: skip
    assert planned.notes == ["s_db stays on the node where it first runs, with its data: s_rows"]


def test_services_that_are_up_to_date_are_written_but_are_no_change() -> None:
    planned = Swarm(SHOP).plan(SHOP)
    assert shown(planned.steps) == ["Update service s_db", "Update service s_web"]
    assert not (planned.changes or planned.notes or planned.warnings)


@pytest.mark.parametrize("has_placement", [False, True])
def test_an_empty_placement_is_no_change(has_placement: bool) -> None:
    wanted, stored = (stack("services: {web: {image: x}}").services[0] for _ in range(2))
    if has_placement:
        stored.task.placement.SetInParent()
    assert merged(wanted, stored) == stored == merged(wanted, stored, keep_digest=False)


def test_new_content_changes_only_the_services_that_use_it() -> None:
    planned = Swarm(SHOP).plan(SHOP.replace("old", "new"))
    assert shown(planned.changes) == ["Update config s_site", "Update service s_web"]


def test_content_that_was_not_compared_counts_as_changed() -> None:
    planned = plan(stack(SHOP), Swarm(SHOP).current(Stack("s")))
    assert shown(planned.changes)[:2] == ["Update secret s_key", "Update config s_site"]


def test_an_empty_stack_removes_services_first_and_keeps_volumes() -> None:
    assert shown(removals(Stack("s"), Swarm(SHOP).current(Stack("s")))) == [
        "Remove service s_db", "Remove service s_web", "Remove network s_default", "Remove secret s_key",
        "Remove config s_site",
    ]  # fmt: skip
    assert not removals(Stack("other"), Swarm(SHOP).current(Stack("other")))


def test_prune_compares_names_within_a_kind() -> None:
    swarm = Swarm("{services: {db: {image: x}}, secrets: {db: {environment: KEY}}}")
    assert shown(swarm.plan("services: {db: {image: x}}", prune=True).changes) == ["Remove secret s_db"]
    assert not swarm.plan("services: {db: {image: x}}").changes


def test_prune_keeps_what_has_become_external() -> None:
    swarm = Swarm("{services: {}, secrets: {key: {environment: KEY}}}")
    assert not swarm.plan("{services: {}, secrets: {key: {external: true, name: s_key}}}", prune=True).changes


def test_ports_are_released_just_before_the_services_and_subnets_before_everything() -> None:
    text = "{services: {a: {image: x, ports: ['%d:80']}, b: {image: x, ports: ['%d:80']}}, configs: {c: {content: %s}}}"
    assert shown(Swarm(text % (80, 81, "old")).plan(text % (81, 80, "new")).steps) == [
        "Update config s_c", "Vacate service s_b", "Update service s_a", "Update service s_b",
    ]  # fmt: skip
    text = "{services: {a: {image: x, networks: [N]}}, networks: {N: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}}"
    assert shown(Swarm(text.replace("N", "old")).plan(text.replace("N", "new"), prune=True).changes) == [
        "Vacate service s_a", "Remove network s_old", "Create network s_new", "Update service s_a",
    ]  # fmt: skip


def test_all_refusals_are_listed() -> None:
    swarm = Swarm(SHOP)
    stranger = stack("services: {cache: {image: x, network_mode: none}}").services[0]
    stranger.ClearField("labels")
    swarm.execute([Create("service", stranger)])
    wanted = stack(
        """
        services:
          cache: {image: x}
          db: {image: x, deploy: {mode: global}, ports: ['80:80']}
        networks: {default: {internal: true}, hub: {external: true}}
        secrets: {key: {file: key}}
        """,
        files={"/p/key": b""},
    )
    expected = [
        (AlreadyExists, 'service "s_cache" exists already, and this stack did not create it'),
        (FailedPrecondition, 'service "s_db" is replicated and cannot become global'),
        (AlreadyExists, 'by service "s_web"; the files no longer name that one, so --prune removes it'),
        (NotFound, 'network "hub" does not exist'),
        (FailedPrecondition, 'network "s_default" differs from the files in internal'),
        (FailedPrecondition, 'secret "s_key" is empty'),
    ]
    for refusal, (kind, text) in zip(swarm.plan(wanted).refusals, expected, strict=True):
        assert type(refusal) is kind and text in str(refusal)


@pytest.mark.parametrize(
    ("keys", "count", "target"),
    [("x-copies: 2", 2, "/old"), ("x-copies: 0", 0, "/old"), ("x-backups: {to: /new, secret: key}", 1, "/new")],
)
def test_copies_and_backups_continue_without_their_key(keys: str, count: int, target: str) -> None:
    wanted = stack(f"{{services: {{}}, volumes: {{rows: {{{keys}}}}}}}")
    stored = types.Volume(spec=types.VolumeSpec(name="s_rows", copies={"count": 1}, backups={"target": "/old"}))
    (step,) = plan(wanted, CurrentObjects(volumes=[stored])).steps
    assert (step.spec.copies.count, step.spec.HasField("copies"), step.spec.backups.target) == (
        count,
        count > 0,
        target,
    )


def random_stack(rng: random.Random) -> Stack:
    """Draws from few names, ports and subnets, so that two stacks compete for them. A network's name decides its subnet."""
    subnets = [rng.choice(names) for names in (("front", "edge"), ("back", "inner")) if rng.random() < 0.8]
    files = {kind: rng.sample(["a", "b", "key"], rng.randint(0, 2)) for kind in ("secrets", "configs")}
    ports, made = rng.sample(range(80, 85), 5), {}
    for name in rng.sample(["a", "b", "c", "d"], rng.randint(1, 4)):
        made[name] = {
            "image": rng.choice(["x", "x", "y"]),
            "depends_on": [other for other in made if rng.random() < 0.3],
            "networks": {one: {"aliases": rng.choice([[], ["www"]])} for one in subnets if rng.random() < 0.7},
            "ports": [{"published": ports.pop(), "target": 80, "mode": rng.choice(["ingress", "host"])}],
            "volumes": rng.choice([[], ["rows:/rows"]]),
            "deploy": {"mode": "global" if name == "d" else "replicated"},
            **{kind: [one for one in names if rng.random() < 0.5] for kind, names in files.items()},
        }

    def file() -> dict[str, Any]:
        return {"file": rng.choice(["one", "two"]), "labels": rng.choice([{}, {"team": "a"}])}

    document = {
        "services": made,
        "networks": {
            name: {"ipam": {"config": [{"subnet": f"10.{9 if name in ('front', 'edge') else 8}.0.0/24"}]}}
            for name in subnets
        },
        "volumes": {"rows": rng.choice([{}, {"x-copies": 1}, {"x-copies": 2}])},
        **{kind: {name: file() for name in names} for kind, names in files.items()},
    }
    return stack(json.dumps(document), files={"/p/one": b"1", "/p/two": b"2"})


@pytest.mark.parametrize(
    ("seed", "routed"), [*((seed, False) for seed in range(25)), *((seed, True) for seed in range(8))]
)
def test_a_plan_converges_after_an_interruption_at_any_step(seed: int, routed: bool) -> None:
    rng, swarm = random.Random(seed), Swarm()
    for _ in range(4):
        wanted, before = (routed_stack if routed else random_stack)(rng), swarm.snapshot
        first = swarm.plan(wanted, prune=True)
        steps, interrupted = [*first.steps, *first.pruned], []
        for done in range(len(steps) + 1):
            swarm.snapshot = before
            swarm.execute(steps[:done])
            interrupted.append(swarm.snapshot)
            if done < len(steps):
                swarm.deploy(wanted, prune=True)
            again = swarm.plan(wanted, prune=True)
            assert (shown(again.changes), again.refusals) == ([], []), f"after {shown(steps[:done])}"
        swarm.snapshot = rng.choice(interrupted)  # the next files may meet an unfinished deployment


def routed_stack(rng: random.Random) -> Stack:
    """Services that compete for few routes, and for the certificate of one domain."""
    names = rng.sample(["a.test", "a.test/x", "a.test/y", "b.test", "c.test"], 5)
    choice, made = rng.choice(["certificate=one", "certificate=two", "issuer=internal"]), {}
    for name in rng.sample(["a", "b", "c"], rng.randint(1, 3)):
        routes = [names.pop() for _ in range(min(len(names), rng.randint(0, 2)))]
        texts = [f"{route},port=80" + f",{choice}" * (route[0] == "a" and rng.random() < 0.8) for route in routes]
        labels = {f"swarm.domain.{number}": text for number, text in enumerate(texts)}
        made[name] = {"image": "x", **rng.choice([{"x-domains": texts}, {"deploy": {"labels": labels}}])}
    secrets = {name: {"file": "pem"} for name in ("one", "two")}
    return stack(json.dumps({"services": made, "secrets": secrets}), files={"/p/pem": certificate_pem("a.test")})


def test_a_stack_replaces_its_own_proxy_by_domains() -> None:
    swarm = Swarm("services: {edge: {image: x, ports: ['443:443']}, web: {image: x, ports: ['80:80', '81:81']}}")
    wanted = stack("services: {api: {image: x, x-domains: 'a.test,port=80'}, web: {image: x}}")
    swarm.deploy(wanted, prune=True)
    assert [service.spec.name for service in swarm.snapshot.services.routed()] == ["s_api"]


def test_routes_of_others_and_unusable_secrets_are_refused() -> None:
    swarm = Swarm("services: {old: {image: x, x-domains: 'a.test,port=80'}}")
    wanted = """
        services:
          one: {image: x, x-domains: [a.test, b.test]}
          two: {image: x, x-domains: ['b.test,basic-auth=users']}
        secrets: {users: {environment: KEY}}
        """
    assert [str(refusal).partition(";")[0] for refusal in swarm.plan(wanted).refusals] == [
        'service "s_one": a.test is already routed to service "s_old"',
        'service "s_two": b.test is already routed to service "s_one"',
        'service "s_two": secret "s_users": line 1 is not NAME:HASH, with letters, digits and ._@+- in the name',
    ]


def test_the_note_on_the_volumes_of_replicas_shows_no_placeholder() -> None:
    text = (
        "services: {db: {image: x, volumes: ['rows:/a']}}\nvolumes: {rows: {name: '{{.Service.Name}}-{{.Task.Slot}}'}}"
    )
    assert Swarm().plan(text).notes == ["each replica of s_db stays on its first node, with its data: s_db-N"]
