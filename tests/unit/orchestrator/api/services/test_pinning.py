"""Which digest and platforms a service gets when it is created, changed and deployed again."""

import pytest
import pytest_asyncio
from swarm.basics.errors import NotFound, PermissionDenied, RegistrySilent, SwarmError, Unavailable
from swarm.v1 import types_pb2
from swarm.v1.control_pb2 import CheckImagesRequest, CreateServiceRequest, UpdateServiceRequest
from swarm.v1.node_pb2 import ResolveImageResponse

from orchestrator.core.store import Update, copy_of
from tests.support.managers.api import CONTEXT, DIGEST, Api, web

OTHER = f"sha256:{'b' * 64}"


def found(digest: str, *architectures: str) -> ResolveImageResponse:
    platforms = [types_pb2.Platform(os="linux", architecture=each) for each in architectures]
    return ResolveImageResponse(digest=digest, platforms=platforms)


@pytest_asyncio.fixture
async def api() -> Api:
    made = await Api().start()
    made.images |= {"web:1": found(DIGEST, "amd64"), "web:2": found(OTHER, "amd64", "arm64")}
    return made


async def create(api: Api, image: str, *architectures: str, no_resolve: bool = False) -> types_pb2.Service:
    spec = web(image=image)
    for each in architectures:
        spec.task.placement.platforms.add(os="linux", architecture=each)
    request = CreateServiceRequest(spec=spec, no_resolve_image=no_resolve)
    return (await api.service.CreateService(request, CONTEXT)).service


async def change(
    api: Api, service: types_pb2.Service, image: str, digest: str = "", *, no_resolve: bool = False
) -> types_pb2.Service:
    """As clients do it: they read the spec, change the image and send everything back."""
    spec = copy_of(service).spec
    spec.task.container.image, spec.task.container.image_digest = image, digest
    request = UpdateServiceRequest(
        reference=service.id, spec=spec, version=service.meta.version, no_resolve_image=no_resolve
    )
    return (await api.service.UpdateService(request, CONTEXT)).service


def pinned(service: types_pb2.Service) -> tuple[str, list[str]]:
    task = service.spec.task
    return task.container.image_digest, [each.architecture for each in task.placement.platforms]


async def test_a_new_image_brings_its_platforms_and_a_rollback_those_of_the_old_one(api: Api) -> None:
    service = await create(api, "web:1")
    assert pinned(service) == (DIGEST, ["amd64"])
    service = await change(api, service, "web:2")
    assert pinned(service) == (OTHER, ["amd64", "arm64"])
    request = UpdateServiceRequest(reference=service.id, version=service.meta.version, rollback=True)
    assert pinned((await api.service.UpdateService(request, CONTEXT)).service) == (DIGEST, ["amd64"])


async def test_other_changes_keep_the_platforms(api: Api) -> None:
    service = await create(api, "web:1")
    spec = copy_of(service).spec
    spec.task.container.env.append("A=b")
    spec.task.ClearField("placement")  # a client that does not know platforms, such as an older `stack deploy`
    request = UpdateServiceRequest(reference=service.id, spec=spec, version=service.meta.version)
    assert pinned((await api.service.UpdateService(request, CONTEXT)).service) == (DIGEST, ["amd64"])
    assert api.asked == ["web:1"]


async def test_without_an_answer_only_the_same_image_keeps_its_platforms(api: Api) -> None:
    service = await create(api, "web:1")
    api.images |= {"web:1": Unavailable("nobody there"), "web:2": Unavailable("nobody there")}
    service = await change(api, service, "web:1")
    assert pinned(service) == (DIGEST, ["amd64"])
    assert pinned(await change(api, service, "web:2")) == ("", [])


@pytest.mark.parametrize(
    ("image", "is_pinned", "error", "fails"),
    [
        ("web:1", True, Unavailable("nobody there"), True),
        ("web:1", True, PermissionDenied("it answers"), False),
        ("web:1", False, Unavailable("nobody there"), False),
        ("web:2", True, Unavailable("nobody there"), False),
    ],
)
async def test_only_an_old_digest_of_the_same_tag_needs_the_registry(
    api: Api, image: str, is_pinned: bool, error: SwarmError, fails: bool
) -> None:
    service = await create(api, "web:1", no_resolve=not is_pinned)
    api.images[image] = error
    request = UpdateServiceRequest(
        reference=service.id, spec=web(image=image), version=service.meta.version, needs_registry=True
    )
    if fails:
        with pytest.raises(RegistrySilent, match=r"nobody there.*a newer version would be missed"):
            await api.service.UpdateService(request, CONTEXT)
        assert api.snapshot.services[service.id] == service
    else:
        assert str(error) in (await api.service.UpdateService(request, CONTEXT)).warnings[0]


async def test_a_registry_that_returns_only_the_digest_changes_nothing(api: Api) -> None:
    service = await create(api, "web:1")
    api.images["web:1"] = found(DIGEST)
    assert (await change(api, service, "web:1")).revision_id == service.revision_id


async def test_no_registry_is_asked_with_no_resolve_image(api: Api) -> None:
    service = await create(api, "web:1")
    asked = list(api.asked)
    assert pinned(await change(api, service, "web:2", no_resolve=True)) == ("", [])
    assert api.asked == asked


async def test_an_image_with_a_digest_is_asked_for_its_platforms_only(api: Api) -> None:
    api.images[f"web@{DIGEST}"] = found(OTHER, "arm64")
    service = await create(api, f"web@{DIGEST}")
    assert pinned(service) == (DIGEST, ["arm64"])
    api.images[f"db@{DIGEST}"] = NotFound("only some nodes have it")
    assert pinned(await change(api, service, f"db@{DIGEST}")) == (DIGEST, [])


async def test_platforms_that_a_client_chose_itself_stay(api: Api) -> None:
    """Docker's own command line asks for digest and platforms by itself, and sends both."""
    service = await create(api, "web:2", "arm64")
    assert pinned(service) == (OTHER, ["arm64"])
    assert pinned(await change(api, service, "web:3", DIGEST, no_resolve=True)) == (DIGEST, ["arm64"])


async def test_an_image_for_no_node_is_a_warning(api: Api) -> None:
    """A global service just had no tasks, and nothing said why."""
    (manager,) = (copy_of(node) for node in api.snapshot.nodes)
    manager.description.os, manager.description.architecture = "linux", "amd64"
    await api.transactions.commit([Update(manager)])
    api.images["arm:1"] = found(DIGEST, "arm64")
    answer = await api.service.CreateService(CreateServiceRequest(spec=web("arm", image="arm:1")), CONTEXT)
    assert list(answer.warnings) == [
        'no node can run the image "arm:1", which is for linux/arm64; the nodes are linux/amd64'
    ]
    answer = await api.service.CreateService(CreateServiceRequest(spec=web(image="web:2")), CONTEXT)
    assert not answer.warnings


async def test_images_are_looked_up_without_a_service(api: Api) -> None:
    api.images |= {"a:1": NotFound("404"), f"d@{DIGEST}": NotFound("404"), "c:1": Unavailable("nobody there")}
    request = CheckImagesRequest(images=["a:1", "web:2", "c:1", f"d@{DIGEST}"])
    answer = await api.service.CheckImages(request, CONTEXT)
    assert len(answer.missing) == 1 and 'image "a:1" was not found' in answer.missing[0]
    assert [(each.reference, each.digest, len(each.platforms)) for each in answer.found] == [("web:2", OTHER, 2)]
