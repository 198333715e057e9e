"""The pages of stacks, volumes, secrets, configs and images."""

from pathlib import Path

from swarm.basics.names import STACK_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.client.image_users import ImageUsers, Use, read_image_users
from orchestrator.console.cache import Aged
from orchestrator.console.health import Health
from orchestrator.console.inventory import read_files, read_stacks
from orchestrator.console.pages.inventory import files_page, images_page, stacks_page, volumes_page
from orchestrator.console.rights import ADMIN
from orchestrator.core.store import Create
from tests.support.console.pages import words_in
from tests.support.managers.api import DIGEST, ServedApi, web


def test_stacks_secrets_and_configs_name_their_services(tmp_path: Path) -> None:
    spec = web("shop_web")
    spec.labels[STACK_LABEL] = "shop"
    spec.task.container.secrets.add(name="key")
    with ServedApi(tmp_path / "control.sock") as api:
        files = [types.FileSpec(name="key", data=b"hunter2"), types.FileSpec(name="<b>", data=b"hunter3")]
        api.commit(
            [
                Create(types.Service(id="s1", spec=spec)),
                Create(types.Secret(id="k1", number=1, spec=files[0])),
                Create(types.Config(id="c1", number=1, spec=files[1])),
            ]
        )
        managers, now = api.session.control(stale=True), api.api.clock.wall()
        stacks = stacks_page(read_stacks(managers), Health(()), [TeamSpec(name="sales", prefixes=["shop"])]).html()
        leaderless = stacks_page(read_stacks(managers), Health((), has_leader=False)).html()
        secrets, configs = (
            files_page(kind, read_files(managers, kind), ADMIN, now).html() for kind in ("secret", "config")
        )
    assert words_in(stacks) == "Stacks Stack Health Team Ready Services shop … starting sales 0 shop_web"
    assert words_in(leaderless).endswith("shop ? health unknown ? shop_web")
    assert "key 1 just now shop_web Rotate…" in words_in(secrets)
    assert "&lt;b&gt;" in configs and "<b>" not in configs and "Rotate" not in configs
    assert "hunter" not in secrets + configs


def test_volumes_get_their_sizes_later() -> None:
    found = control.ListVolumesResponse(missing=["w3 is down"])
    assert all(each in volumes_page(Aged(found, 0), None, 0).html() for each in ("There is no volume", "w3 is down"))
    found.volumes.add(spec=types.VolumeSpec(name="data")).nodes.add(node_name="w1", size_bytes=2000)
    assert "data not measured w1" in words_in(volumes_page(Aged(found, 0), None, 0).html())
    shown = words_in(volumes_page(Aged(found, 25), Aged(found, 500), 0).html())
    assert "data 2kB w1" in shown and "Listed 20 seconds ago. Sizes measured 8 minutes ago." in shown


def test_a_moved_volume_says_where_its_current_files_are_and_counts_them_once() -> None:
    def listed(primary: str, *nodes: str, tasks: tuple[str, ...] = ()) -> Aged[control.ListVolumesResponse]:
        found = control.ListVolumesResponse()
        volume = found.volumes.add(spec={"name": "data"}, home={"node_id": primary})
        for name in nodes:
            volume.nodes.add(node_id=name, node_name=name, size_bytes=20 * 10**6, used_at={"seconds": 1}, tasks=tasks)
        return Aged(found, 0)

    def shown(found, measured=None) -> str:
        return words_in(volumes_page(found, measured or found, 601).html())

    moved = listed("w2", "w1", "w2")
    assert "data 20MB (+20MB older) w2 (current), w1 (used 10 minutes ago)" in shown(moved)
    assert "data not measured (+20MB older)" in shown(moved, listed("w1", "w1")), "the sizes are from before the move"
    assert "data not measured (+20MB older)" in shown(listed("w2", "w1")), "the primary node does not answer"
    assert "data 40MB w1, w2" in shown(listed("", "w1", "w2", tasks=("db",))), "each replica has its own files"


def test_images_say_where_they_are_and_who_uses_them() -> None:
    item = system.DiskItem(name="docker.io/library/web:<none>", size_bytes=2 * 10**9, tasks=["shop.1"])
    usage = [
        system.DiskUsage(node_name=node, type="Images", size_bytes=2 * 10**9, reclaimable_bytes=10**9, items=[item])
        for node in ("w1", "w2")
    ]
    page = images_page(Aged(system.DiskUsageResponse(usage=usage, missing=['node "w3" is down']), 540), ImageUsers())
    regions = {id_: words_in(region.html()) for id_, region in page.regions().items()}
    assert regions == {
        "ages": "Listed 9 minutes ago.",
        "missing": "node &quot;w3&quot; is down",
        "images": "Image Size Nodes Used by web by digest 2GB w1, w2 shop.1",
        "space": "Node Images Unused w1 2GB 1GB w2 2GB 1GB",
    }
    assert "Querying the nodes" in images_page(None, ImageUsers()).html()


def test_an_image_in_use_is_not_unused() -> None:
    """Its builder has it by its tag, and other nodes by its digest. Tasks may also be newer than the list."""

    def shown(*items: system.DiskItem, runs: str = "") -> str:
        usage = [system.DiskUsage(node_name=f"w{at}", type="Images", items=[each]) for at, each in enumerate(items)]
        users = ImageUsers([Use("new.1", runs, runs.partition("@")[2])] if runs else [])
        return words_in(images_page(Aged(system.DiskUsageResponse(usage=usage), 0), users).regions()["images"].html())

    built = system.DiskItem(name="docker.io/library/app:latest", digests=["sha256:id", "sha256:manifest"])
    pulled = system.DiskItem(name="docker.io/library/app:<none>", digests=built.digests, tasks=["app.1"])
    assert shown(built, pulled).endswith("Used by app:latest 0B w0, w1 app.1")
    assert shown(built, runs="app:latest@sha256:manifest").endswith("new.1")
    assert shown(built, runs="app").endswith("new.1")
    older = system.DiskItem(name="docker.io/library/app:<none>", digests=["sha256:older"])
    assert shown(built, older, runs="app:latest@sha256:older").endswith("new.1 app:latest 0B w0 unused")
    twice = system.DiskItem(name="app:1", tags=["app:1", "app:2"], digests=built.digests)
    assert shown(twice, built, pulled).endswith("Used by app:1, app:2, app:latest 0B w0, w1, w2 app.1")
    assert shown(twice, runs="app:2").endswith("new.1")


def test_tasks_use_the_digest_that_their_service_has_pinned(tmp_path: Path) -> None:
    with ServedApi(tmp_path / "control.sock") as api:
        service = api.call("CreateService", control.CreateServiceRequest(spec=web())).service
        task = types.Task(id="t", service_id=service.id, service_name="web", revision_id=service.revision_id, slot=1)
        task.desired_state = types.TASK_STATE_RUNNING
        api.commit([Create(task)])
        users = read_image_users(api.session.control(stale=True))
    pulled = system.DiskItem(name="nginx:<none>", digests=["sha256:id", DIGEST])
    pushed, newer = (system.DiskItem(name="nginx:1", digests=[id_]) for id_ in ("sha256:id", "sha256:newer"))
    assert users.of(pushed) == {"web.1"}, "no node knows the digest yet"
    users.learn([pushed, pulled, newer])
    assert [users.of(each) for each in (pulled, pushed, newer)] == [{"web.1"}, {"web.1"}, set()]
