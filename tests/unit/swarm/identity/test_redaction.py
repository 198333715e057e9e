"""What viewers do not see in answers: passwords of file servers."""

import pytest
from google.protobuf.message import Message
from swarm.identity.peers import Peer, Role
from swarm.identity.redaction import redacted
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainerSpec

OPTIONS = "username=ann,password=geheim,vers=3.0"
SHOWN = "username=ann,password=********,vers=3.0"


def for_viewers(answer: Message) -> Message:
    return redacted(Peer("vic", Role.VIEWER, "c"), "", answer)


def service(options: str) -> control.GetServiceResponse:
    answer = control.GetServiceResponse()
    spec = answer.summary.service.spec.task.container.mounts.add(source="films").volume.spec
    spec.options.update(type="cifs", o=options)
    return answer


def volumes(options: str) -> control.ListObjectsResponse:
    volume = types.Volume(id="v1", spec=types.VolumeSpec(name="films", options={"o": options}))
    answer = control.ListObjectsResponse()
    answer.objects.add().Pack(volume)
    return answer


def on_nodes(options: str) -> control.ListVolumesResponse:
    volume = control.VolumeOnNode(spec=types.VolumeSpec(options={"o": options}))
    return control.ListVolumesResponse(volumes=[control.VolumeSummary(nodes=[volume])])


@pytest.mark.parametrize("make", [service, volumes, on_nodes])
def test_viewers_see_mount_options_without_passwords(make) -> None:
    stored = make(OPTIONS)
    assert for_viewers(stored) == make(SHOWN)
    assert stored == make(OPTIONS), "the answer may be an object of the store"


@pytest.mark.parametrize(
    ("teams", "deploys", "shown"),
    [({"shop"}, {"shop"}, OPTIONS), ({"shop", "blog"}, {"shop"}, SHOWN), ({"shop"}, (), SHOWN), ((), (), SHOWN)],
)
def test_members_see_passwords_only_if_they_deploy_in_all_their_teams(teams, deploys, shown: str) -> None:
    member = Peer("ann", Role.USER, "c", teams=frozenset(teams), deploys=frozenset(deploys))
    assert redacted(member, "", service(OPTIONS)) == service(shown)


def test_viewers_see_nothing_of_an_object_of_a_newer_manager() -> None:
    answer = control.ListObjectsResponse()
    answer.objects.add(type_url="type.googleapis.com/swarm.v1.Newer", value=OPTIONS.encode())
    assert b"geheim" not in for_viewers(answer).SerializeToString()


def test_other_answers_are_passed_on_as_they_are() -> None:
    answer: Message = control.GetInfoResponse(node_id="password=x")
    assert for_viewers(answer) is answer


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ("pass=a,ro", "pass=********,ro"),
        ("ro,pass2=a,password2=b", "ro,pass2=********,password2=********"),
        ("password=a,,b,ro", "password=********,ro"),
        ('password="a,b",ro', "password=********,ro"),
        ("ro, PASSWORD=a", "ro, PASSWORD=********"),
        ("username=ann%a,ro", "username=ann%********,ro"),
        ("name=admin,secret=a", "name=admin,secret=********"),
        ("username=ann,nopass=1,sec=krb5", "username=ann,nopass=1,sec=krb5"),
    ],
)
def test_every_spelling_of_a_password_is_hidden(options: str, shown: str) -> None:
    assert for_viewers(service(options)) == service(shown)


def test_viewers_see_no_option_of_a_plugin() -> None:
    document = '{"Mounts": [{"VolumeOptions": {"driverconfig": {"name": "rclone", "OPTIONS": {"url": "geheim"}}}}]}'
    spec = LocalContainerSpec(document=document)
    spec.task.container.mounts.add().volume.spec.CopyFrom(types.VolumeSpec(driver="rclone", options={"url": "geheim"}))
    assert str(for_viewers(spec)) == str(spec).replace("geheim", "********")


@pytest.mark.parametrize("document", ["", '{"o": "password=geheim"', "[" * 100_000], ids=["none", "cut", "deep"])
def test_viewers_see_nothing_of_a_document_that_cannot_be_read(document: str) -> None:
    assert for_viewers(LocalContainerSpec(document=document)) == LocalContainerSpec()
