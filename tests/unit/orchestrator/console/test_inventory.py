"""The pages of stacks, volumes, secrets, configs and images."""

from __future__ import annotations

from pathlib import Path

from swarm.names import STACK_LABEL
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types

from orchestrator.console.health import Health
from orchestrator.console.inventory import disk, read_files, read_stacks
from orchestrator.console.pages.inventory import images_page, items_page
from orchestrator.store import Create
from tests.unit.orchestrator.api.support import ServedApi, web
from tests.unit.orchestrator.console.test_pages import words_in


def test_stacks_volumes_secrets_and_configs_name_their_services(tmp_path: Path) -> None:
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
        stacks = items_page("stacks", read_stacks(managers, Health(()))).html()
        secrets = items_page("secrets", read_files(managers, "secret", now)).html()
        configs = items_page("configs", read_files(managers, "config", now)).html()
    assert words_in(stacks) == "Stacks shop 1 service · 0 running tasks shop_web"
    assert words_in(secrets).startswith("Secrets key ") and "shop_web" in secrets
    assert "&lt;b&gt;" in configs and "<b>" not in configs
    assert "There is no volume" in items_page("volumes", []).html()
    assert "w3 is down" in items_page("volumes", [], ["w3 is down"]).html()
    assert "hunter" not in secrets + configs


def test_images_say_where_they_are_and_who_uses_them() -> None:
    item = system.DiskItem(name="web:1", size_bytes=2 * 10**9, tasks=["shop.1"])
    usage = [
        system.DiskUsage(node_name=node, type="Images", size_bytes=2 * 10**9, reclaimable_bytes=10**9, items=[item])
        for node in ("w1", "w2")
    ]
    page = images_page(disk(system.DiskUsageResponse(usage=usage, missing=['node "w3" is down'])))
    regions = {id_: words_in(region.html()) for id_, region in page.regions().items()}
    assert regions == {
        "missing": "node &quot;w3&quot; is down",
        "images": "web:1 2GB · on w1, w2 · used by shop.1",
        "space": "w1 Images 2GB · 1GB unused w2 Images 2GB · 1GB unused",
    }
    assert "Querying the nodes" in images_page(None).html()
