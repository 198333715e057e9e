"""The swarm's logins for registries: one for each, and no answer of the API shows a password."""

import base64
from typing import Any

import pytest
from swarm.basics.errors import AlreadyExists, InvalidArgument, ResourceExhausted
from swarm.basics.packing import packed, unpacked
from swarm.identity.peers import LOCAL_PEER
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.api.credentials import login_for
from orchestrator.core.controllers.reaper import reap_service
from orchestrator.core.objects.logins import MAX_LOGINS
from orchestrator.core.store import kinds
from tests.support.managers.api import CONTEXT, Api, web


@pytest.fixture(autouse=True)
def _administrator(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.api.generic.current_peer", lambda: LOCAL_PEER)


async def create(api: Api, name: str, username: str = "ann", password: str = "sesame") -> Any:
    spec = packed(LoginSpec(name=name, username=username, password=password))
    return await api.service.CreateObject(control.CreateObjectRequest(kind="login", spec=spec), CONTEXT)


async def test_a_registry_has_one_login_which_is_found_by_any_of_its_names() -> None:
    api = await Api().start()
    await create(api, "registry.example:5000")
    await create(api, "docker.io", "bob")
    with pytest.raises(AlreadyExists, match=r'login "docker\.io" exists already'):
        await create(api, "docker.io")
    for address, user in (
        ("registry.example:5000", "ann"),
        ("https://Registry.example:5000/v2/", "ann"),
        ("https://index.docker.io/v1/", "bob"),
        ("registry-1.docker.io", "bob"),
    ):
        found = login_for(api.snapshot, address)
        assert found is not None and (found.username, found.password) == (user, "sesame")
    assert login_for(api.snapshot, "registry.example") is None, "another port is another registry"


async def test_no_answer_has_the_password_and_an_update_without_it_keeps_it() -> None:
    api = await Api().start()
    created = await create(api, "registry.example")
    got = await api.service.GetObject(control.GetRequest(kind="login", reference="registry.example"), CONTEXT)
    listed = await api.service.ListObjects(control.ListRequest(kind="login"), CONTEXT)
    for answer in (created, got, listed):
        assert b"ann" in answer.SerializeToString() and b"sesame" not in answer.SerializeToString()
    stored: Any = unpacked(got.object)
    stored.spec.username = "bob"
    request = control.UpdateObjectRequest(
        kind="login", reference="registry.example", version=stored.meta.version, spec=packed(stored.spec)
    )
    await api.service.UpdateObject(request, CONTEXT)
    found = login_for(api.snapshot, "registry.example")
    assert found is not None and (found.username, found.password) == ("bob", "sesame")


@pytest.mark.parametrize(
    ("name", "username", "problem"),
    [
        ("https://registry.example", "ann", "name: .* is not a registry"),
        ("index.docker.io", "ann", "name: .* is not a registry"),
        ("registry", "ann", "name: .* is not a registry"),
        ("registry.example/team", "ann", "name: .* is not a registry"),
        ("", "ann", "name: .* is not a registry"),
        ("registry.example", "", "username: must not be empty"),
        ("registry.example", "a:b", "username: must not contain a colon"),
    ],
)
async def test_what_is_no_login_is_refused(name: str, username: str, problem: str) -> None:
    api = await Api().start()
    with pytest.raises(InvalidArgument, match=problem):
        await create(api, name, username)


async def test_logins_are_limited_because_one_message_carries_them_all() -> None:
    api = await Api().start()
    for number in range(MAX_LOGINS):
        await create(api, f"registry{number}.example")
    with pytest.raises(ResourceExhausted, match="there are 128 logins already"):
        await create(api, "docker.io")


# ----------------------------------------------------------------------------------------- a login for one service


def logins_of(api: Api, service_id: str) -> dict[str, str]:
    stored = api.snapshot.get(kinds.SERVICE_LOGINS, service_id)
    return {} if stored is None else {login.name: login.password for login in stored.logins}


def own(registry: str = "r.example", password: str = "mine") -> LoginSpec:
    return LoginSpec(name=registry, username="me", password=password)


async def test_a_services_login_is_stored_apart_from_its_spec_and_kept_by_updates() -> None:
    """As in Docker, an update without a login keeps the current one, and a new login alone replaces no task."""
    api = await Api().start()
    spec = web()
    spec.task.container.image = "r.example/web:1"
    made = await api.service.CreateService(control.CreateServiceRequest(spec=spec, login=own()), CONTEXT)
    assert [base64.b64decode(auth) for auth in api.auths] == [b"me:mine"], "the digest is looked up with it"
    assert b"mine" not in made.SerializeToString()

    async def update(login: LoginSpec | None) -> str:
        service = api.snapshot.services[made.service.id]
        request = control.UpdateServiceRequest(
            reference="web", spec=service.spec, version=service.meta.version, login=login
        )
        answer = await api.service.UpdateService(request, CONTEXT)
        assert b"mine" not in answer.SerializeToString()
        return str(answer.service.revision_id)

    assert await update(None) == made.service.revision_id
    assert logins_of(api, made.service.id) == {"r.example": "mine"}
    assert await update(own(password="newer")) == made.service.revision_id
    assert await update(own("docker.io")) == made.service.revision_id
    assert logins_of(api, made.service.id) == {"r.example": "newer", "docker.io": "mine"}


async def test_the_login_of_another_registry_is_not_used_for_the_lookup() -> None:
    api = await Api().start()
    await create(api, "docker.io", "swarm")
    await api.service.CreateService(control.CreateServiceRequest(spec=web(), login=own()), CONTEXT)
    assert [base64.b64decode(auth) for auth in api.auths] == [b"swarm:sesame"]


async def test_a_services_login_goes_with_the_service() -> None:
    api = await Api().start()
    made = await api.service.CreateService(control.CreateServiceRequest(spec=web(), login=own()), CONTEXT)
    await api.service.RemoveService(control.RemoveRequest(reference="web"), CONTEXT)
    await api.transactions.commit(list(reap_service(api.snapshot, made.service.id).changes))
    assert made.service.id not in api.snapshot.services and logins_of(api, made.service.id) == {}
