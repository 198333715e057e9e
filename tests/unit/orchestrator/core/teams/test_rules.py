"""The decisions about settings, images, builds and quotas."""

from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, PermissionDenied
from swarm.basics.names import STACK_LABEL
from swarm.images.rights import check_image, may_use_name
from swarm.specs.networking.networks import attachment_to
from swarm.specs.teams.ownership import gives_root
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildInput, BuildOptions
from swarm.v1.image_uploads_pb2 import FindLayersRequest, UploadRequest
from swarm.v1.inside_pb2 import Opening
from swarm.v1.node_pb2 import InspectImageRequest, RemoveImageRequest, TagImageRequest
from swarm.v1.teams_pb2 import Quota, Team, TeamSpec

from orchestrator.core.images import catalog
from orchestrator.core.services.gate import check_transaction
from orchestrator.core.store import Create, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.teams.admission import check_may_enter_task, check_spec
from orchestrator.core.teams.builds import check_and_limit_build_host_request
from orchestrator.core.teams.images import image_rights
from orchestrator.core.teams.settings import check_settings, fields_members_may_set
from tests.support.managers.api import Api, web
from tests.support.managers.marked_world import types_within

SHOP = TeamSpec(
    name="shop", repositories=["ghcr.io/acme/shop"], allowed=["image=ghcr.io/acme/base"], networks=["default"]
)
OF_BLOG, OF_REGISTRY = f"sha256:{'1' * 64}", f"sha256:{'2' * 64}"
UNLISTED = f"sha256:{'4' * 64}"
NODE = types.Node()


def state() -> Snapshot:
    private = web("other", image="ghcr.io/acme/billing")
    private.task.container.image_digest = OF_REGISTRY
    objects = (
        Team(id="t1", spec=SHOP),
        Team(id="t2", spec=TeamSpec(name="blog")),
        types.Login(id="l1", spec=types.LoginSpec(name="ghcr.io")),
        types.Image(id=OF_BLOG, names=[types.ImageName(name="blog_web:latest")]),
        types.Image(id="sha256:3", names=[types.ImageName(name="billing_web:latest")]),
        types.Service(id="s1", spec=types.ServiceSpec(name="billing_web", labels={STACK_LABEL: "billing"})),
        types.ServiceRevision(id="r1", spec=private),
    )
    return Snapshot().with_changes(map(Create, objects))


def test_every_field_was_considered() -> None:
    """A new field is forbidden. Name it here, or in `orchestrator.core.teams.settings` if members may use it."""
    specs = (types.ServiceSpec, types.NetworkSpec, types.VolumeSpec, types.FileSpec, BuildOptions, Opening)
    forbidden = {
        f"{message.name}.{name}"
        for spec in specs
        for message in types_within(spec.DESCRIPTOR)
        for name in set(message.fields_by_name) - fields_members_may_set(message.name)
        if not message.GetOptions().map_entry
        and message.name not in ("BuildLimits", "Egress", "ImageRights", "DebugShell")
    }
    assert forbidden == {
        "NetworkSpec.ingress", "BackupPlan.images", "GenericResource.ids", "Opening.debug", "ExecCommand.privileged",
        "BuildOptions.limits", "BuildOptions.cpu_shares", "BuildOptions.memory_nodes", "GenericResource.aliases",
        "BackupPlan.without_images",
    }  # fmt: skip


@pytest.mark.parametrize("changed", [types.Node(id="n1"), types.Cluster(id="c1"), Team(id="t1", spec={"name": "shop"})])
def test_no_transaction_of_a_member_changes_what_no_team_owns(changed: Any) -> None:
    """The last check, in case a method lets a member through."""
    snapshot = state().with_changes([Create(types.Node(id="n1", number=1)), Create(types.Cluster(id="c1"))])
    for change in (Update(changed), Remove(*kinds.key_of(changed))):
        with pytest.raises(PermissionDenied, match=r"only administrators may change a (node|cluster|team)$"):
            check_transaction(snapshot, [change], ["shop"])


def test_a_field_of_a_newer_client_is_forbidden() -> None:
    spec = web()
    spec.task.container.MergeFromString(b"\xf8\x7f\x01")
    with pytest.raises(PermissionDenied, match="does not know"):
        check_settings(SHOP, spec)


@pytest.mark.parametrize(
    "step",
    [
        {"capabilities_add": ["SYS_ADMIN"]},
        {"image": "blog_web"},
        {"image_digest": OF_BLOG},
        {"image_digest": UNLISTED, "image_in_swarm": True},
        {"image": "nginx", "image_digest": OF_BLOG},
        {"secrets": [{"name": "blog-key"}]},
        {"secret_variables": [{"name": "blog-key"}]},
        {"configs": [{"name": "blog-site"}]},
        {"mounts": [{"type": types.MOUNT_TYPE_VOLUME, "source": "blog-data"}]},
    ],
)
def test_steps_are_judged_like_the_container(step: dict[str, Any]) -> None:
    spec = web("shop-web")
    check_spec(state(), {"shop"}, kinds.SERVICE, spec)
    spec.task.pre_start.add(**step)
    with pytest.raises(PermissionDenied):
        check_spec(state(), {"shop", "blog"}, kinds.SERVICE, spec)


def test_a_volume_belongs_to_the_team_in_every_slot() -> None:
    def mount(source: str) -> None:
        spec = web("team1-db")
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source)
        check_spec(snapshot, {"team1"}, kinds.SERVICE, spec)

    snapshot = state().with_changes([Create(Team(id="t3", spec=TeamSpec(name="team1", networks=["default"])))])
    mount("{{.Service.Name}}-{{.Task.Slot}}")
    with pytest.raises(PermissionDenied, match="does not own the volume"):
        mount("team{{.Task.Slot}}-data")


@pytest.mark.parametrize("id_", ["k", "k1", "blog-key"])
def test_the_id_of_a_reference_counts_before_its_name(id_: str) -> None:
    snapshot = state().with_changes([Create(types.Secret(id="k1", number=1, spec=types.FileSpec(name="blog-key")))])
    spec = web("shop-web")
    spec.task.container.secrets.add(id=id_, name="shop-key")
    with pytest.raises(PermissionDenied, match=f'does not own the secret "{id_}"'):
        check_spec(snapshot, {"shop"}, kinds.SERVICE, spec)


@pytest.mark.parametrize("network", ["host", "blog-net", "container:blog-web"])
@pytest.mark.parametrize("partner", ["shop-vpn", "shop-vpn.1"])
def test_a_sidecar_needs_the_right_to_the_networks_of_its_partner(network: str, partner: str) -> None:
    sidecar, plain, privileged = web("shop-side"), web("shop-vpn"), web("shop-vpn")
    sidecar.task.networks.append(attachment_to(f"container:{partner}"))
    privileged.task.networks.append(attachment_to(network))
    updated = [types.Service(id="s2", spec=plain), types.ServiceRevision(id="r2", service_id="s2", spec=privileged)]
    check_spec(state().with_changes(map(Create, updated)), {"shop"}, kinds.SERVICE, sidecar)
    old_task = types.Task(id="a", service_id="s2", revision_id="r2")
    for objects in ([types.Service(id="s2", spec=privileged)], [*updated, old_task]):
        with pytest.raises(PermissionDenied, match='the network of service "shop-vpn"'):
            check_spec(state().with_changes(map(Create, objects)), {"shop"}, kinds.SERVICE, sidecar)


def test_members_enter_tasks_without_privileges() -> None:
    def enter(**what: Any) -> None:
        snapshot = state().with_changes([Create(types.ServiceRevision(id="r2", spec=spec))])
        check_may_enter_task(snapshot, {"shop"}, types.Task(service_name="shop-web", revision_id="r2"), Opening(**what))

    spec = web("shop-web")
    enter(exec={"user": "root"})
    with pytest.raises(PermissionDenied, match="only administrators may use debug"):
        enter(debug={})
    with pytest.raises(PermissionDenied, match="privileged"):
        enter(exec={"privileged": True})
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv")
    with pytest.raises(PermissionDenied, match="bind-mount"):
        enter(copy={"path": "/"})


@pytest.mark.parametrize(
    "image", ["nginx", "blog", "cafe:1", "shop_web", "quay.io/a/b", "ghcr.io/acme/shop/web:1", "ghcr.io/acme/base"]
)
def test_usable_images(image: str) -> None:
    check_image(image_rights(state(), [SHOP]), image)


@pytest.mark.parametrize(
    "image",
    [
        *("billing_web", "blog_web", "blog/web", "library/blog_web", "index.docker.io/library/blog_web:2"),
        *("ghcr.io/acme/billing", "GHCR.io:443/acme/billing", "ghcr.io/acme/shopping"),
        *(f"nginx@{OF_BLOG}", OF_BLOG, "111", "library/sha256:111"),
        *(f"swarm-image@{UNLISTED}", f"localhost/swarm-kept/{UNLISTED[7:]}"),
    ],
)
def test_closed_images(image: str) -> None:
    with pytest.raises(PermissionDenied, match="administrator"):
        check_image(image_rights(state(), [SHOP]), image)


def test_a_digest_in_a_spec_closes_no_image() -> None:
    check_image(image_rights(state(), [SHOP]), f"ghcr.io/acme/shop@{OF_REGISTRY}")


def build(team: str, **options: Any) -> BuildOptions:
    request = BuildInput(options=options).SerializeToString()
    return BuildInput.FromString(check_and_limit_build_host_request(state(), {team}, NODE, "Solve", request)).options


def test_the_builds_of_teams_share_no_cache() -> None:
    shop, blog = (build(team, contexts={"": "client:key"}) for team in ("shop", "blog"))
    assert (
        shop.limits.cache != blog.limits.cache and shop.contexts != blog.contexts and shop.build_args != blog.build_args
    )


@pytest.mark.parametrize(
    "options",
    [
        *({"tags": ["shop/web", tag]} for tag in ("postgres", "shop", "ghcr.io/acme/base")),
        *({"network": mode} for mode in ("host", "container:blog-web")),
        {"limits": {"urls": True}},
    ],
)
def test_refused_builds(options: dict[str, Any]) -> None:
    with pytest.raises(PermissionDenied, match=r"administrator|as in shop/app"):
        build("shop", **options)


@pytest.mark.parametrize("source", ["blog_web", OF_BLOG, OF_BLOG[7:], OF_BLOG[7:19], f"shop/web@{OF_BLOG}"])
def test_the_image_of_another_team_gets_no_new_name(source: str) -> None:
    request = TagImageRequest(source=source, target="shop/web").SerializeToString()
    with pytest.raises(PermissionDenied):
        check_and_limit_build_host_request(state(), {"shop"}, NODE, "Tag", request)


def test_the_image_of_another_team_is_not_removed_under_an_own_name() -> None:
    request = RemoveImageRequest(reference=f"shop/web@{OF_BLOG}").SerializeToString()
    with pytest.raises(PermissionDenied, match="by its digest"):
        check_and_limit_build_host_request(state(), {"shop"}, NODE, "Remove", request)


@pytest.mark.parametrize(
    ("method", "sent"),
    [
        ("FindLayers", FindLayersRequest()),
        ("Upload", UploadRequest()),
        ("Inspect", InspectImageRequest(reference=UNLISTED)),
        ("Tag", TagImageRequest(source=UNLISTED, target="shop/web")),
    ],
)
def test_a_node_gets_the_rights_from_the_manager(method: str, sent: Any) -> None:
    sent.rights.sender, sent.rights.names["docker.io/blog/web"] = "t2", True
    rights = sent.FromString(
        check_and_limit_build_host_request(state(), {"shop"}, NODE, method, sent.SerializeToString())
    ).rights
    assert rights.sender == "t1" and not may_use_name(rights, "blog/web")


def test_a_digest_that_was_pinned_before_its_image_was_published_gives_no_right() -> None:
    spec = web("shop-web", image="shop/web")
    spec.task.container.image_digest = OF_BLOG
    snapshot = state().with_changes([Create(types.ServiceRevision(id="r2", spec=spec))])
    assert catalog.by_digest_in_repository(snapshot, "blog_web:old", OF_BLOG)
    assert not catalog.by_digest_in_repository(snapshot, "shop/web", OF_BLOG)


async def test_the_gate_keeps_a_quota_but_lets_failed_updates_roll_back() -> None:
    api = await Api().start()
    first, second = (types.Service(id=name, spec=web(name)) for name in ("shop-a", "shop-b"))
    await api.transactions.commit(
        [Create(Team(id="t", spec=TeamSpec(name="shop", quota=Quota(replicas=3)))), Create(first)]
    )
    with pytest.raises(FailedPrecondition, match="would need 4"):
        check_transaction(api.snapshot, [Create(second)], None)
    back = copy_of(api.snapshot.services["shop-a"])
    back.spec.mode.replicated.replicas, back.revision_id = 4, "earlier"
    back.update_status.state = types.UPDATE_STATE_ROLLBACK_STARTED
    check_transaction(api.snapshot, [Update(back)], None)
    removed = copy_of(api.snapshot.services["shop-a"])
    removed.removing = True
    check_transaction(api.snapshot.with_changes([Update(removed)]), [Create(second)], None)
    await api.transactions.commit([Create(second)])  # applying an entry knows no quota


@pytest.mark.parametrize(
    ("propagation", "needed"),
    [
        *((word, "/srv:ro") for word in ("", "private", "rprivate")),
        *((word, "/srv") for word in ("slave", "rslave")),
        *((word, "/srv:rshared") for word in ("shared", "rshared", "unknown")),
    ],
)
@pytest.mark.parametrize("is_step", [False, True])
def test_the_propagation_of_a_mount_decides_its_allowance(propagation: str, needed: str, is_step: bool) -> None:
    spec = web("shop-web")
    container = spec.task.pre_start.add() if is_step else spec.task.container
    container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv", read_only=True, propagation=propagation)
    others = [f"bind-mount={value}" for value in ("/srv:ro", "/srv", "/srv:rshared") if value != needed]
    with pytest.raises(PermissionDenied, match=f"--allow-add bind-mount={needed} shop"):
        check_settings(TeamSpec(name="shop", allowed=others), spec)
    check_settings(TeamSpec(name="shop", allowed=[f"bind-mount={needed}"]), spec)


def test_a_shared_mount_gives_root_where_a_writable_one_does() -> None:
    assert gives_root("bind-mount=/:rshared") and gives_root("bind-mount=/etc:rshared")
    assert not gives_root("bind-mount=/srv:rshared")
