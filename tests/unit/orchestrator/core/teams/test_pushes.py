"""What a push without a team may use and build, and which built images a team may run."""

from typing import Any

import pytest
from swarm.basics.errors import PermissionDenied
from swarm.basics.names import CLONE_LABEL, STACK_LABEL
from swarm.identity.peers import Peer, Role
from swarm.images.rights import check_image
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildInput, BuildOptions
from swarm.v1.sources_pb2 import Source, SourceDeployment, SourceSpec
from swarm.v1.stacks_pb2 import Stack
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.store import Create, Snapshot, Store, kinds
from orchestrator.core.teams.admission import check_spec
from orchestrator.core.teams.pushes import uses_needing_approval
from orchestrator.core.teams.sources import check_and_limit_git_build_request, check_image_names_of_teamless_push
from orchestrator.features.delivery.releases import recipes

PUSH = Peer("git:blog", Role.USER, "c", session="d", followed_stack="blog")
BANK, APP, BASE, BLOG = (f"sha256:{digit * 64}" for digit in "1234")


def service(stack: str = "blog", network: str = "none", **parts: Any) -> types.ServiceSpec:
    """Each of the `parts` is a field of the spec, or else of its container."""
    own = {key: parts.pop(key) for key in list(parts) if key in ("routes", "ports", "depends_on", "clone", "labels")}
    task = {"container": {"image": "nginx", **parts}, "networks": [{"network": network}]}
    spec = types.ServiceSpec(name=f"{stack}_web", task=task, **own)
    spec.labels[STACK_LABEL] = stack
    return spec


def mounting(source: str, **more: Any) -> list[types.Mount]:
    return [types.Mount(type=types.MOUNT_TYPE_VOLUME, source=source, target="/data", **more)]


def image(digest: str, name: str, *, deployed: bool = True) -> types.Image:
    return types.Image(id=digest, names=[{"name": f"{name}:latest", "last_build": {"inputs": "i" * deployed}}])


def swarm(*running: types.ServiceSpec, allowed: tuple[str, ...] = (), more: tuple[Any, ...] = ()) -> Snapshot:
    bank = service("bank", mounts=mounting("blog_lent"), routes=[{"domain": "bank.test"}, {"domain": "*.wild.test"}])
    source = Source(id="s", spec=SourceSpec(name="blog", url="https://git.test/blog", allowed=allowed))
    source.status.deployments.add(id="d", state=SourceDeployment.BUILDING)
    objects = (
        types.Cluster(id="c", spec={"console": {"domain": "console.test"}, "backups": {"secret": "blog_restic"}}),
        Team(id="t", spec=TeamSpec(name="shop", domains=["shop.test"])),
        types.Secret(id="key", number=1, spec={"name": "bank_key", "labels": {STACK_LABEL: "bank"}}),
        types.Network(id="net", spec={"name": "bank_default", "labels": {STACK_LABEL: "bank"}}),
        Stack(id="old", spec={"name": "blog_old"}, built=["registry.test/old"]),
        *(image(BANK, "bank-web"), image(APP, "app"), image(BASE, "base", deployed=False), image(BLOG, "blog-web")),
        *(types.Service(id=spec.name, spec=spec) for spec in (bank, *running)),
        *(types.ServiceRevision(id=f"r-{spec.name}", service_id=spec.name, spec=spec) for spec in running),
        source,
        *more,
    )
    return Store().snapshot().with_changes(map(Create, objects))


def waits_for(snapshot: Snapshot, spec: types.ServiceSpec, *more: tuple[str, Any]) -> list[str]:
    return uses_needing_approval(snapshot, "blog", [("service", spec), *more])


BACKED_UP = {"spec": {"backups": {"secret": "bank_key"}}}
FOREIGN = {
    'the secret "bank_key"': service(secrets=[{"name": "bank_key"}]),
    'the secret "shared"': service(secret_variables=[{"name": "shared", "target": "KEY"}]),
    'the secret "blog_restic"': service(secrets=[{"name": "blog_restic"}]),
    'the secret "bank_key" (for backups)': service(mounts=mounting("blog_data", volume=BACKED_UP)),
    'the secret "bank_key" (for clones)': service(clone={"env": ["KEY=secret://bank_key"]}),
    'the secret "bank_key" (for a route)': service(routes=[{"domain": "a.test", "page": {"name": "bank_key"}}]),
    'the config "bank_site"': service(configs=[{"name": "bank_site"}]),
    'the volume "bank_data"': service(mounts=mounting("bank_data")),
    'the volume "pgdata" (read-only)': service(mounts=mounting("pgdata", read_only=True)),
    'the volume "blog_lent"': service(mounts=mounting("blog_lent")),
    'the volume "blog_old_data"': service(mounts=mounting("blog_{{.Service.Labels.v}}"), labels={"v": "old_data"}),
    'the network "bank_default"': service(network="net"),
    'the network "default"': service(network="default"),
    'the service "bank_web" (as a dependency)': service(depends_on=[{"service": "bank_web"}]),
    'the port "5432/tcp"': service(ports=[{"published_port": 5432, "target_port": 5432}]),
    'the domain "bank.test/login"': service(routes=[{"domain": "bank.test", "path": "/login"}]),
    'the domain "a.wild.test"': service(routes=[{"domain": "a.wild.test"}]),
    'the domain "a.shop.test"': service(routes=[{"domain": "a.shop.test"}]),
    'the domain "console.test/a"': service(routes=[{"domain": "console.test", "path": "/a"}]),
    'the image "bank-web"': service(image="bank-web"),
    'the image "cafe"': service(image="cafe"),
    'the image "app"': service(image="app"),
    'the image "shop/web"': service(image="shop/web"),
    'the image "registry.test/old:2"': service(image="registry.test/old:2"),
}


@pytest.mark.parametrize("use", FOREIGN)
def test_a_thing_of_others_waits_unless_the_stack_uses_it_now(use: str) -> None:
    assert waits_for(swarm(), FOREIGN[use]) == [use]
    assert waits_for(swarm(FOREIGN[use]), FOREIGN[use]) == []


def test_own_objects_and_free_domains_do_not_wait() -> None:
    spec = service(
        network="blog_default",
        image="blog-web",
        secrets=[{"name": "blog_token"}, {"name": "new"}],
        mounts=mounting("blog_data-{{.Task.Slot}}"),
        routes=[{"domain": "blog.test"}, {"domain": "preview.test"}],
    )
    preview = service("blog-pr", labels={CLONE_LABEL: "blog"}, routes=[{"domain": "preview.test"}])
    assert waits_for(swarm(preview), spec, ("secret", types.FileSpec(name="new"))) == []
    assert waits_for(swarm(), service(image="base")) == []
    assert waits_for(swarm(allowed=("image=docker.io/library/app",)), service(image="app")) == []


def test_neither_a_declaration_nor_a_digest_makes_a_thing_the_stacks_own() -> None:
    declared = [("volume", types.VolumeSpec(name="pgdata")), ("secret", types.FileSpec(name="bank_next"))]
    found = waits_for(swarm(), service(image=f"blog-web@{BANK}"), *declared)
    assert found == [f'the image "blog-web@{BANK}"', 'the volume "pgdata"', 'the secret "bank_next"']


@pytest.mark.parametrize(
    ("now", "pushed"),
    [
        ('the secret "bank_key" (for backups)', FOREIGN['the secret "bank_key"']),
        ('the secret "bank_key" (for a route)', FOREIGN['the secret "bank_key"']),
        ('the volume "pgdata" (read-only)', service(mounts=mounting("pgdata"))),
        ('the domain "bank.test/login"', service(routes=[{"domain": "bank.test", "path": "/pay"}])),
    ],
)
def test_a_limited_use_opens_nothing_more(now: str, pushed: types.ServiceSpec) -> None:
    assert len(waits_for(swarm(FOREIGN[now]), pushed)) == 1


def build(snapshot: Snapshot, tag: str, network: str = "") -> BuildOptions:
    asked = BuildInput(options=BuildOptions(tags=[tag], network=network)).SerializeToString()
    return BuildInput.FromString(check_and_limit_git_build_request(snapshot, PUSH, asked)).options


@pytest.mark.parametrize("tag", ["bank-web", "bank-new", "shop/web", "base", "nginx", "registry.test/old"])
def test_a_build_replaces_no_image_of_others(tag: str) -> None:
    with pytest.raises(PermissionDenied, match=r"may not replace .* source update blog --allow image="):
        build(swarm(service()), tag)
    with pytest.raises(PermissionDenied, match="may not replace"):
        check_image_names_of_teamless_push(swarm(service()), PUSH, [tag])


def test_a_build_may_have_own_names_free_ones_and_those_that_its_stack_runs() -> None:
    snapshot = swarm(service(image="bank-web", image_in_swarm=True), allowed=("image=docker.io/library/base",))
    for tag in ("blog-web", "blog-new", "free", "registry.test/blog", "bank-web:2", "base"):
        assert build(snapshot, tag).tags == [tag]


def test_a_build_reads_no_image_of_others() -> None:
    rights = build(swarm(), "blog-web").limits.images
    for base in ("base", "blog-web", "postgres:17"):
        check_image(rights, base)
    for base in ("bank-web", f"base@{BANK}", "shop/web", "registry.test/old"):
        with pytest.raises(PermissionDenied, match="source update blog --allow image="):
            check_image(rights, base)


def test_a_build_joins_only_the_networks_of_its_stack() -> None:
    assert build(swarm(service(network="net")), "blog-web", "bank_default").network == "bank_default"
    for network in ("bank_default", "net", "container:bank_web.1"):
        with pytest.raises(PermissionDenied, match="may not build in the network"):
            build(swarm(), "blog-web", network)


def deploy_as_member(snapshot: Snapshot, name: str, digest: str = "") -> None:
    check_spec(snapshot, ["shop"], kinds.SERVICE, service("shop", image=name, image_digest=digest))


@pytest.mark.parametrize(("name", "digest"), [("app", ""), ("app:2", ""), ("base", APP), ("registry.test/old", "")])
def test_a_member_cannot_newly_run_what_another_deployment_built(name: str, digest: str) -> None:
    with pytest.raises(PermissionDenied, match="--allow-add image="):
        deploy_as_member(swarm(), name, digest)


def test_a_member_keeps_the_images_that_the_team_runs_and_the_shared_bases() -> None:
    deploy_as_member(swarm(), "base", BASE)
    deploy_as_member(swarm(service("shop", image="app", image_digest=APP, image_in_swarm=True)), "app", APP)
    from_registry = swarm(service("shop", image="app", image_digest=f"sha256:{'5' * 64}"))
    deploy_as_member(from_registry, "app", f"sha256:{'5' * 64}")
    with pytest.raises(PermissionDenied, match="belongs to others"):
        deploy_as_member(from_registry, "app", APP)


def test_a_built_image_belongs_to_the_owner_of_its_stack() -> None:
    stack = Stack(id="built", spec={"name": "shop"})
    recipes.record_build_inputs(
        swarm(), stack, {APP: "recipe"}, [service("shop", image="app", image_digest=APP), service()]
    )
    assert stack.built == ["docker.io/library/app"]
    deploy_as_member(swarm(more=(stack,)), "app", APP)
