"""Publishing, resolving, listing and removing the swarm's own images, through the API and the command line."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.specs.images.references import swarm_name
from swarm.v1 import control_pb2 as control
from swarm.v1 import image_catalog_pb2 as messages
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildResult
from swarm.v1.node_pb2_grpc import ImagesServicer, add_ImagesServicer_to_server

from orchestrator.cli import main
from orchestrator.cli.commands.stack import images as stack_images
from orchestrator.core.images import catalog
from orchestrator.core.images.publishing import digests_of_images_containing
from orchestrator.core.store import Create, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.stacks.plan import BUILT, merged
from tests.support.images.holders import image_id, ready_node
from tests.support.managers.api import DIGEST, ServedApi, web

ONE, TWO, ARM = map(image_id, ("one", "two", "arm"))


class Host(ImagesServicer):
    """Has every image id. `names` has the id of each name, and the seconds since a user gave it, or None after a pull."""

    def __init__(self) -> None:
        self.names: dict[str, tuple[str, float | None]] = {}
        self.delay = 0.0
        self.has_login = False

    async def Resolve(self, request: node.ImageRequest, context: Any) -> node.ResolveImageResponse:
        if not self.has_login:
            raise PermissionDenied("the registry refused access")
        return node.ResolveImageResponse(digest=DIGEST)

    async def Inspect(self, request: node.InspectImageRequest, context: Any) -> node.InspectImageResponse:
        if context.time_remaining() < self.delay:
            raise DeadlineExceeded("it would take longer")
        if request.reference not in (ONE, TWO, ARM, *self.names):
            raise NotFound(f"image {request.reference} is not on this node")
        id_, ago = self.names.get(request.reference, (request.reference, None))
        image, architecture = node.ImageInfo(id=id_, size_bytes=2_000_000), "arm64" if id_ == ARM else "amd64"
        return node.InspectImageResponse(image=image, architecture=architecture, os="linux", named_ago=ago)

    async def Remove(self, request: node.RemoveImageRequest, context: Any) -> node.RemoveImageResponse:
        return node.RemoveImageResponse(image_id=self.names.pop(request.reference)[0])


class Swarm:
    """The managers m2 and m3, and the worker w1, have agents."""

    def __init__(self, served: ServedApi, hosts: dict[str, Host]) -> None:
        self.served, self.api, self.hosts = served, served.api, hosts

    def set_registry(self, registry: str) -> None:
        assert self.api.snapshot.cluster is not None
        cluster = copy_of(self.api.snapshot.cluster)
        cluster.spec.default_registry = registry
        self.served.commit([Update(cluster)])

    def publish(self, name: str, *ids: str, on: str = "w1", inputs: str = "") -> messages.PublishImageResponse:
        sources = [messages.ImageSource(node=on, image_id=id_) for id_ in ids]
        response: messages.PublishImageResponse = self.served.call(
            "PublishImage", messages.PublishImageRequest(names=[name], sources=sources, build_inputs=inputs)
        )
        return response

    def create(self, image: str, digest: str = "", name: str = "web") -> types.Service:
        """With a digest, as Docker's API does it."""
        spec = web(name, image=image)
        spec.task.container.image_digest = digest
        request = control.CreateServiceRequest(spec=spec, no_resolve_image=bool(digest))
        service: types.Service = self.served.call("CreateService", request).service
        return service

    def deploy_again(self, spec: types.ServiceSpec | None = None, **options: bool) -> types.Service:
        stored = self.api.snapshot.services.by_name("web")
        assert stored is not None
        spec = spec or merged(web(image=stored.spec.task.container.image), stored.spec, keep_digest=False)
        request = control.UpdateServiceRequest(reference="web", spec=spec, version=stored.meta.version, **options)  # type: ignore[arg-type]
        service: types.Service = self.served.call("UpdateService", request).service
        return service

    def means(self, name: str) -> str:
        image = catalog.by_name(self.api.snapshot, name)
        return "" if image is None else image.id


@pytest.fixture
def swarm(tmp_path: Path) -> Iterator[Swarm]:
    hosts = {name: Host() for name in ("m2", "m3", "w1")}
    servers: list[RpcServer] = []
    channels: dict[str, Any] = {}

    async def start() -> None:
        for name, host in hosts.items():
            servers.append(server := RpcServer())
            add_ImagesServicer_to_server(host, server.server)
            server.listen_unix(tmp_path / name)
            await server.start()
            channels[name] = open_local(tmp_path / name)
        channels["m1"] = channels["w1"]  # the first manager shares the worker's agent

    async def stop() -> None:
        for channel in channels.values():
            await channel.close()
        for server in servers:
            await server.stop(0)

    with ServedApi(tmp_path / "api", lambda each: channels[each.id]) as served:
        served.run(start())
        served.commit([Create(ready_node(name, number)) for number, name in enumerate(hosts, 2)])
        yield Swarm(served, hosts)
        served.run(stop())


def test_only_the_swarms_own_bases_are_stored() -> None:
    base = types.Image(id="index", variants=[types.ImageVariant(image_id="own")])
    snapshot = Snapshot().with_changes([Create(base)])
    assert digests_of_images_containing(snapshot, ["own", "foreign"]) == ["index"]


def pinned(service: types.Service) -> tuple[str, bool, list[str]]:
    task = service.spec.task
    return (
        task.container.image_digest,
        task.container.image_in_swarm,
        [p.architecture for p in task.placement.platforms],
    )


@pytest.mark.parametrize(
    ("text", "name"),
    [("web", "web:latest"), ("library/web:1", "web:1"), ("ann/web", "ann/web:latest"), ("docker.io/library/web", "")],
)
def test_the_swarm_knows_only_names_without_a_registry(text: str, name: str) -> None:
    assert swarm_name(text) == name


def test_a_rebuild_updates_the_service_and_a_rollback_gets_the_old_image(swarm: Swarm) -> None:
    swarm.publish("web", ONE)
    first = swarm.create("web")
    assert pinned(first) == (ONE, True, ["amd64"])
    swarm.publish("web:latest", ONE)
    assert swarm.deploy_again().revision_id == first.revision_id
    assert merged(web(image="web"), first.spec).task == first.spec.task, "`stack diff` is empty"
    swarm.publish("web", TWO)
    assert pinned(swarm.deploy_again()) == (TWO, True, ["amd64"])
    assert pinned(swarm.deploy_again(rollback=True)) == (ONE, True, ["amd64"])
    assert swarm.api.asked == []


def test_several_platforms_get_one_digest_in_any_order(swarm: Swarm) -> None:
    image = swarm.publish("web", ONE, ARM).image
    assert swarm.publish("web", ARM, ONE).image.id == image.id == image_id(image.index.decode())
    assert [entry["digest"] for entry in json.loads(image.index)["manifests"]] == [ONE, ARM]
    assert pinned(swarm.create("web")) == (image.id, True, ["amd64", "arm64"])
    assert pinned(swarm.create(f"web@{ARM}", name="arm")) == (ARM, True, ["arm64"])


def test_the_image_that_got_the_name_last_wins(swarm: Swarm) -> None:
    swarm.hosts["m2"].names["web:latest"] = ONE, 50.0
    swarm.hosts["m3"].names["web:latest"] = TWO, 20.0
    (found,) = swarm.served.call("CheckImages", control.CheckImagesRequest(images=["web"])).found
    assert found.digest == TWO and not swarm.means("web"), "a check changes nothing"
    assert pinned(swarm.create("web:latest", found.digest))[:2] == (TWO, True) and swarm.means("web") == TWO
    swarm.publish("web", ARM)
    assert pinned(swarm.deploy_again())[0] == ARM
    swarm.api.clock.advance(60)
    assert pinned(swarm.deploy_again(dry_run=True))[0] == TWO and swarm.means("web") == ARM
    assert pinned(swarm.deploy_again())[0] == TWO == swarm.means("web")
    assert swarm.api.asked == []


def test_a_service_is_warned_if_the_holder_of_its_image_is_down(
    swarm: Swarm, capsys: pytest.CaptureFixture[str]
) -> None:
    swarm.publish("web", ONE)
    holder = copy_of(swarm.api.snapshot.nodes["w1"])
    holder.status.state = types.NODE_STATE_DOWN
    swarm.served.commit([Update(holder)])
    (warning,) = swarm.served.call("CreateService", control.CreateServiceRequest(spec=web(image="web"))).warnings
    assert warning.startswith("no ready node keeps the image web:latest")
    assert main.run(["--host", swarm.served.host, "image", "ls", "--swarm"]) == 0
    assert " w1 (down) " in capsys.readouterr().out


def test_images_of_workers_and_pulled_images_are_not_published(swarm: Swarm) -> None:
    swarm.hosts["w1"].names["web:latest"] = ONE, 1.0
    swarm.hosts["m2"].names["nginx:1"] = TWO, None
    swarm.api.images["web"] = NotFound("404")
    with pytest.raises(
        NotFound, match="built on a worker, an administrator publishes it with `swarmctl image push --node"
    ):
        swarm.create("web")
    assert pinned(swarm.create("nginx:1"))[:2] == (DIGEST, False)
    assert not catalog.table(swarm.api.snapshot)


def test_a_name_that_hides_docker_hub_is_announced_and_can_be_removed(swarm: Swarm) -> None:
    swarm.create("nginx:1")
    swarm.hosts["m2"].names["nginx:1"] = ONE, 1.0
    (warning,) = swarm.publish("nginx:1", ONE, on="m2").warnings
    assert "own image instead of Docker Hub's, so the next update of web will use it" in warning
    assert pinned(swarm.create("docker.io/library/nginx:1", name="hub"))[:2] == (DIGEST, False)
    assert pinned(swarm.deploy_again())[:2] == (ONE, True)
    with pytest.raises(InUse, match=r'"nginx:1" is used by the service web; .* --force'):
        swarm.served.call("UnpublishImage", messages.UnpublishImageRequest(name="nginx:1"))
    assert not swarm.served.call("UnpublishImage", messages.UnpublishImageRequest(name="nginx:1", force=True)).warnings
    assert catalog.by_digest(swarm.api.snapshot, ONE) is not None, "the service still needs it"
    assert pinned(swarm.deploy_again())[:2] == (DIGEST, False)


def test_a_digest_replaces_the_stored_label_of_a_build(swarm: Swarm) -> None:
    spec = web(image="web")
    spec.task.container.labels[BUILT] = TWO
    swarm.served.call("CreateService", control.CreateServiceRequest(spec=spec, no_resolve_image=True))
    swarm.publish("web", ONE)
    updated = swarm.deploy_again()
    assert pinned(updated)[:2] == (ONE, True) and not updated.spec.task.container.labels


def test_a_swarm_with_a_default_registry_asks_that(swarm: Swarm) -> None:
    swarm.set_registry("registry.example")
    swarm.hosts["m2"].names["web:latest"] = ONE, 1.0
    with pytest.raises(FailedPrecondition):
        swarm.publish("web", ONE)
    assert pinned(swarm.create("web"))[:2] == (DIGEST, False)


@pytest.mark.parametrize(
    ("name", "ids", "on", "error", "words"),
    [
        ("registry.example/web", [ONE], "w1", InvalidArgument, "without a registry"),
        (f"web@{ONE}", [ONE], "w1", InvalidArgument, "write NAME or NAME:TAG"),
        ("web", [], "w1", InvalidArgument, "1 to 16 images"),
        ("web", ["web:1"], "w1", InvalidArgument, "64 hexadecimal digits"),
        ("web", [ONE, TWO], "w1", InvalidArgument, "each platform only once"),
        ("web", [DIGEST], "w1", NotFound, 'node "w1": image .* is not on this node'),
    ],
)
def test_a_bad_request_publishes_nothing(
    swarm: Swarm, name: str, ids: list[str], *, on: str, error: type[Exception], words: str
) -> None:
    with pytest.raises(error, match=words):
        swarm.publish(name, *ids, on=on)
    assert not catalog.table(swarm.api.snapshot)


def test_the_list_shows_names_holders_and_services(swarm: Swarm, capsys: pytest.CaptureFixture[str]) -> None:
    swarm.publish("web", ONE)
    swarm.create("web")
    swarm.publish("web", TWO, ARM, on="m2")
    digest = pinned(swarm.deploy_again())[0]
    command = ["--host", swarm.served.host, "image", "ls", "--swarm"]
    assert main.run(command) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split() for line in lines[1:]] == [
        ["web:<none>", ONE[7:19], "amd64", "2MB", "w1", "(web)"],
        ["web:latest", digest[7:19], "amd64,arm64", "2MB", "m2", "web"],
    ]
    assert max(map(len, lines)) <= 80
    assert main.run([*command, "--format", "full"]) == 0
    old, new = json.loads(capsys.readouterr().out)
    assert (old["names"], old["rollback_services"], old["variants"][0]["holders"]) == ([], ["web"], ["w1"])
    assert (new["id"], new["services"], len(new["variants"])) == (digest, ["web"], 2)


def test_publishing_names_the_services_that_lack_a_digest(swarm: Swarm) -> None:
    swarm.api.images["dw"] = Unavailable("no route")
    (warning,) = swarm.served.call("CreateService", control.CreateServiceRequest(spec=web(image="dw"))).warnings
    assert warning.endswith("--node NODE dw`, and then runs `swarmctl service update --image dw SERVICE`")
    (warning,) = swarm.publish("dw", ONE).warnings
    assert "by the service web" in warning and warning.endswith("`swarmctl service update --image dw:latest web`")
    assert pinned(swarm.deploy_again())[:2] == (ONE, True)
    assert not swarm.publish("dw", TWO).warnings


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("py-sever", "py-server:latest?"), ("go-server:v2", "go-server:latest?"), ("db", ""), ("r.example/py-server", "")],
)
def test_a_mistyped_name_gets_a_suggestion(swarm: Swarm, typed: str, meant: str) -> None:
    for name in ("py-server", "go-server", "dw"):
        swarm.publish(name, ONE)
    swarm.api.images[typed] = NotFound("404")
    with pytest.raises(NotFound) as refusal:
        swarm.create(typed)
    (missing,) = swarm.served.call("CheckImages", control.CheckImagesRequest(images=[typed])).missing
    swarm.api.images[typed] = Unavailable("no route")
    (warning,) = swarm.served.call("CreateService", control.CreateServiceRequest(spec=web(image=typed))).warnings
    assert {text.partition("; did you mean ")[2] for text in (str(refusal.value), missing, warning)} == {meant}


def test_publishing_waits_for_a_slow_node(swarm: Swarm) -> None:
    swarm.hosts["w1"].delay = 10.0
    swarm.publish("web", ONE)
    assert swarm.means(swarm_name("web")) == ONE


VENDORS = "registry.example/vendor/app:1"
DOWN, REFUSED = Unavailable("no route"), PermissionDenied("the registry refused access")


@pytest.mark.parametrize(("error", "named_ago"), [(DOWN, 5.0), (DOWN, None), (REFUSED, 5.0)])
def test_without_its_registry_an_image_comes_from_a_managers_host(swarm: Swarm, error, named_ago) -> None:
    swarm.api.images[VENDORS], swarm.hosts["m2"].names[VENDORS] = error, (ONE, named_ago)
    assert pinned(swarm.create(VENDORS)) == (ONE, True, ["amd64"])
    (image,) = catalog.table(swarm.api.snapshot)
    assert not image.names and catalog.name_used_by_revision_or_release(swarm.api.snapshot, image) == VENDORS
    assert pinned(swarm.create(VENDORS, ONE, "copy"))[:2] == (ONE, True)
    swarm.hosts["m3"].names[VENDORS] = TWO, 1.0
    assert pinned(swarm.deploy_again())[:2] == (TWO, True)
    del swarm.api.images[VENDORS]
    assert pinned(swarm.deploy_again())[:2] == (DIGEST, False), "the registry is back"
    swarm.api.images[VENDORS] = error
    assert pinned(swarm.deploy_again())[:2] == (DIGEST, False), "an outage brings no older image back"


def test_a_refused_name_is_an_error_because_docker_hub_answers_so_to_a_typo(swarm: Swarm) -> None:
    swarm.publish("shop", ONE)
    swarm.api.images["shoop"] = REFUSED
    with pytest.raises(NotFound, match=r"or is private.*`swarmctl login docker.io`.*did you mean shop:latest"):
        swarm.create("shoop")


@pytest.mark.parametrize(("error", "has_login"), [(REFUSED, True), (REFUSED, False), (DOWN, False)])
def test_an_image_that_only_a_worker_can_get_is_accepted_and_not_spread(swarm: Swarm, error, has_login) -> None:
    swarm.api.images[VENDORS], swarm.hosts["w1"].has_login = error, has_login
    if not has_login:
        swarm.hosts["w1"].names[VENDORS] = ONE, 1.0
    created = swarm.served.call("CreateService", control.CreateServiceRequest(spec=web(image=VENDORS)))
    assert pinned(created.service) == ("", False, [])
    assert "w1 can run it" in created.warnings[0] and "image load" in created.warnings[0]


def test_a_stack_with_a_refused_image_changes_nothing(swarm: Swarm, tmp_path: Path, capsys) -> None:
    swarm.api.images["ngnix"] = REFUSED
    (file := tmp_path / "compose.yaml").write_text(
        "services: {a: {image: redis}, b: {image: ngnix}, c: {image: ngnix}}"
    )
    assert main.run(["--host", swarm.served.host, "stack", "deploy", "--detach", "-c", str(file), "shop"])
    assert capsys.readouterr().err.count("or is private") == 1 and not list(swarm.api.snapshot.services)
    checked = swarm.served.call("CheckImages", control.CheckImagesRequest(images=["ngnix"]))
    assert not checked.missing, "the client may have credentials, and sends them only with the service"


def test_a_build_from_the_same_inputs_keeps_the_image_while_a_node_has_it(swarm: Swarm) -> None:
    same, other = "a" * 64, "b" * 64
    swarm.publish("db", ONE, inputs=same)
    kept = swarm.publish("db", TWO, on="m2", inputs=same).image
    assert (kept.id, len(kept.variants[0].holders), swarm.means("db")) == (ONE, 1, ONE)
    assert swarm.publish("db", TWO, on="m2", inputs=same).image.id == ONE
    assert swarm.publish("db", TWO, on="m2", inputs=other).image.id == TWO
    lost = copy_of(swarm.api.snapshot.nodes["m2"])
    lost.status.state = types.NODE_STATE_DOWN
    swarm.served.commit([Update(lost)])
    assert swarm.publish("db", ONE, inputs=other).image.id == ONE
    assert swarm.publish("db", TWO, inputs=other).image.id == TWO, "the same node has built it again"


def test_a_deployment_gets_its_own_build_and_its_release_keeps_that(
    swarm: Swarm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def publish(*_: object, **__: object) -> str:
        digest = swarm.publish("app", ONE).image.id
        swarm.publish("app", TWO)  # another stack's deployment takes the name
        return digest

    monkeypatch.setattr(stack_images, "plan_parts", lambda *_, **__: [])
    monkeypatch.setattr(stack_images, "build_image", lambda *_, **__: BuildResult(image_id=ONE))
    monkeypatch.setattr(stack_images, "publish", publish)
    (file := tmp_path / "compose.yaml").write_text("services: {web: {image: app, build: {dockerfile_inline: FROM x}}}")
    for _ in range(2):
        assert not main.run(["--host", swarm.served.host, "stack", "deploy", "--detach", "-c", str(file), "shop"])
        assert pinned(swarm.api.snapshot.services.by_name("shop_web")) == (ONE, True, ["amd64"])
    (revision,) = swarm.api.snapshot.revisions
    pruned = swarm.api.snapshot.with_changes([Remove(kinds.REVISION, revision.id)])
    assert catalog.is_used(pruned, catalog.by_digest(pruned, ONE))


@pytest.mark.parametrize("has_parts", [False, True])
def test_a_deployment_tells_its_builders_and_asks_no_registry_for_a_lost_image(
    swarm: Swarm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], has_parts: bool
) -> None:
    build = Mock(return_value=BuildResult(image_id=ONE, digest=ONE))
    monkeypatch.setattr(stack_images, "plan_parts", lambda *_, **__: has_parts)
    monkeypatch.setattr(stack_images, "build_parts" if has_parts else "build_image", build)
    monkeypatch.setattr(stack_images, "publish", lambda *_, **__: ONE)  # and a user removes it at once
    (file := tmp_path / "compose.yaml").write_text("services: {web: {image: app, build: {dockerfile_inline: FROM x}}}")
    assert main.run(["--host", swarm.served.host, "stack", "deploy", "--detach", "-c", str(file), "shop"])
    assert 'no longer has the image "app" of this build' in capsys.readouterr().err
    assert build.call_args.args[1].options.for_deployment
    assert swarm.api.asked == []


@pytest.mark.slow
def test_a_builder_that_does_not_answer_is_a_reason_to_try_again(swarm: Swarm) -> None:
    builder = copy_of(next(each for each in swarm.api.snapshot.nodes if each.description.hostname == "w1"))
    builder.status.state = types.NODE_STATE_DOWN
    swarm.served.commit([Update(builder)])
    with pytest.raises(Unavailable, match='node "w1" does not answer'):
        swarm.publish("web", ONE)


def deploy_without_build(swarm: Swarm, directory: Path, service: str, *flags: str) -> int:
    (file := directory / "compose.yaml").write_text(f"services: {{web: {{build: ., {service}}}}}")
    return main.run(["-H", swarm.served.host, "stack", "deploy", "-d", "--no-build", *flags, "-c", str(file), "shop"])


@pytest.mark.parametrize(
    ("service", "resolve"), [("", "always"), ("image: 'redis:8'", "never"), ("image: library/redis", "changed")]
)
def test_no_build_takes_nothing_from_docker_hubs_library(
    swarm: Swarm, tmp_path: Path, capsys: pytest.CaptureFixture[str], service: str, resolve: str
) -> None:
    assert deploy_without_build(swarm, tmp_path, service, "--resolve-image", resolve) == NotFound.exit_code
    said = capsys.readouterr().err
    assert "is not in the swarm; leave out --no-build" in said and "tested in another stack" in said
    snapshot = swarm.api.snapshot
    assert not swarm.api.asked and not snapshot.services and not snapshot.networks.by_name("shop_default")


def test_no_build_takes_the_swarms_image_also_after_it_has_lost_its_name(swarm: Swarm, tmp_path: Path) -> None:
    swarm.publish("shop-web", ONE)
    assert deploy_without_build(swarm, tmp_path, "") == 0
    swarm.served.call("UnpublishImage", messages.UnpublishImageRequest(name="shop-web", force=True))
    assert deploy_without_build(swarm, tmp_path, "") == NotFound.exit_code
    assert deploy_without_build(swarm, tmp_path, "", "--resolve-image", "changed") == 0
    assert pinned(swarm.api.snapshot.services.by_name("shop_web")) == (ONE, True, ["amd64"])


@pytest.mark.parametrize(("service", "registry"), [("", "registry.test"), ("image: ann/web", "")])
def test_no_build_takes_images_from_other_repositories(
    swarm: Swarm, tmp_path: Path, service: str, registry: str
) -> None:
    swarm.set_registry(registry)
    assert deploy_without_build(swarm, tmp_path, service) == 0
    assert pinned(swarm.api.snapshot.services.by_name("shop_web"))[:2] == (DIGEST, False)
