"""All spellings of one image get the same answer from team rights, trust rules, logins and a node's store."""

import json
from itertools import product
from pathlib import Path

import pytest
from swarm.images.rights import may_use_name
from swarm.specs.images.references import registry_of
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import Team, TeamSpec
from swarm.v1.trust_pb2 import TrustRule, TrustRuleSpec, Verification, VerifiedImage

from agent.images.reference import parse
from agent.images.registry.credentials import Logins, auth_of
from agent.images.storage import lookup, placing
from agent.images.storage.layers import Layers
from agent.images.storage.marks import PrivateRepositories
from orchestrator.api.credentials import login_for, own_auth
from orchestrator.core.images import catalog, trust
from orchestrator.core.store import Create, Snapshot
from orchestrator.core.teams.images import image_rights, owns_image
from orchestrator.docker.images import as_typed

HUB = ("docker.io", "index.docker.io", "registry-1.docker.io", "Docker.IO", "docker.io:443", "index.docker.io:0443")
GHCR = ("ghcr.io", "GHCR.io", "ghcr.io:443", "ghcr.io:0443")
NGINX = ("nginx", "library/nginx", *(f"{hub}/{path}" for hub, path in product(HUB, ("nginx", "library/nginx"))))
SHOP = tuple(f"{registry}/acme/shop" for registry in GHCR)
OTHERS = ("ghcr.io:5000/acme/shop", "ghcr.io/acme/shopping", "ghcr.io/shop", "acme/shop", "acme/nginx", "quay.io/nginx")
DIGEST, OLD, NEW = f"sha256:{'d' * 64}", "a" * 64, "b" * 64


def state(*objects: object) -> Snapshot:
    return Snapshot().with_changes(map(Create, objects))


def store(root: Path, name: str) -> Layers:
    layers = Layers(root, "overlay")
    layers.image_list.parent.mkdir()
    layers.layer_list.parent.mkdir()
    layers.image_list.write_text(json.dumps([{"id": OLD, "names": [name]}, {"id": NEW}]))
    return layers


@pytest.mark.parametrize("stored", ["ghcr.io/acme/shop", "ghcr.io:0443/acme/shop"])
def test_a_repository_is_open_to_its_team_and_closed_to_others(stored: str) -> None:
    shop, blog = TeamSpec(name="shop", repositories=[stored]), TeamSpec(name="blog")
    snapshot = state(Team(id="t1", spec=shop), Team(id="t2", spec=blog))
    assert {name for name in (*SHOP, *OTHERS) if owns_image(snapshot, shop, name)} == set(SHOP)
    assert {name for name in (*SHOP, *OTHERS) if not may_use_name(image_rights(snapshot, [blog]), name)} == set(SHOP)


def test_a_login_for_docker_hub_closes_all_but_its_official_images() -> None:
    blog = TeamSpec(name="blog")
    snapshot = state(Team(id="t1", spec=blog), types.Login(id="l1", spec={"name": "docker.io"}))
    rights = image_rights(snapshot, [blog])
    assert all(may_use_name(rights, name) for name in NGINX)
    assert not any(may_use_name(rights, f"{hub}/acme/shop") for hub in HUB)


@pytest.mark.parametrize("spellings", [NGINX, SHOP])
def test_a_trust_rule_covers_its_image_and_no_other(spellings: tuple[str, ...]) -> None:
    for stored in spellings:
        snapshot = state(TrustRule(id="r1", spec=TrustRuleSpec(name=stored)))
        assert {name for name in (*NGINX, *SHOP, *OTHERS) if trust.trust_rule_for(snapshot, name)} == set(spellings)


@pytest.mark.parametrize("repository", ["docker.io/nginx", "docker.io/library/nginx"])
def test_a_stored_verification_is_found(repository: str) -> None:
    stored = VerifiedImage(id=f"{repository}@{DIGEST}", verification=Verification(result=Verification.RESULT_SIGNED))
    assert {trust.verification_id(state(stored), trust.ImageUse(name, DIGEST)) for name in NGINX} == {stored.id}


@pytest.mark.parametrize(("stored", "spellings"), [("docker.io", NGINX), ("ghcr.io", SHOP), ("ghcr.io:443", SHOP)])
async def test_a_login_serves_its_registry(stored: str, spellings: tuple[str, ...]) -> None:
    login = types.LoginSpec(name=stored, username="ann", password="sesame")
    snapshot, on_node, auth = state(types.Login(id="l1", spec=login)), Logins(), auth_of([login], stored)
    on_node.use([login])
    for name in spellings:
        assert login_for(snapshot, registry_of(name)) == await on_node.find(parse(name).registry) == login
        assert own_auth(state(), "", login, registry_of(name)) == auth_of([login], parse(name).registry) == auth
    assert login_for(snapshot, "ghcr.io:5000") is None


def test_of_two_logins_for_a_registry_the_one_with_the_same_spelling_is_used() -> None:
    logins = {name: types.LoginSpec(name=name) for name in ("ghcr.io", "ghcr.io:443")}
    snapshot = state(*(types.Login(id=name, spec=spec) for name, spec in logins.items()))
    assert {name: login_for(snapshot, name) for name in logins} == logins


@pytest.mark.parametrize(
    ("stored", "spellings"),
    [
        ("docker.io/library/nginx", NGINX),
        ("registry-1.docker.io/library/nginx", NGINX),
        *((name, SHOP) for name in SHOP),
    ],
)
def test_a_node_finds_removes_and_guards_a_stored_image(
    tmp_path: Path, stored: str, spellings: tuple[str, ...]
) -> None:
    layers, marks = store(tmp_path, f"{stored}:1"), tmp_path / "private"
    marks.write_text(json.dumps({stored: ["shop"]}))
    private = PrivateRepositories(marks)
    for name in spellings:
        record, names = lookup.names_to_remove(layers, f"{name}:1", parse, force=False)
        assert (record.id, names) == (OLD, [f"{stored}:1"])
        assert record.is_of(parse(name).name)
        assert [team for team in ("blog", "shop") if private.admits(parse(name).name, team)] == ["shop"]
    assert not any(lookup.by_reference(layers, parse(f"{name}:1")) for name in OTHERS)


def test_a_tag_moves_in_all_spellings(tmp_path: Path) -> None:
    layers = store(tmp_path, "ghcr.io:443/acme/shop:1")
    placing.add_names(layers, {"ghcr.io/acme/shop:1": NEW})
    assert {lookup.by_text(layers, f"{name}:1", parse).id for name in SHOP} == {NEW}


def test_a_malformed_stored_name_raises_nothing() -> None:
    spec = types.ServiceSpec(name="web", task={"container": {"image": "Not A Name:"}})
    rules = (TrustRule(id=name, spec={"name": name}) for name in ("*", "No Rule"))
    snapshot = state(types.Service(id="s1", spec=spec), *rules)
    assert catalog.services_using_name(snapshot, "web:latest") == []
    assert [
        rule.name for _, rule, _ in trust.find_trust_violations(snapshot, trust.running_and_rollback_images(snapshot))
    ] == ["*"]


def test_dockers_api_removes_only_the_name_of_docker_hub() -> None:
    assert as_typed("index.docker.io/acme/shop:1") == "acme/shop:1"
    assert as_typed("index.example.com/acme/shop:1") == "index.example.com/acme/shop:1"
