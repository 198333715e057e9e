"""The page of a release."""

from pathlib import Path

from swarm.v1 import stacks_pb2 as stacks

from orchestrator.console.pages.release import release_page
from orchestrator.console.reading import read_release
from orchestrator.core.store import Create
from tests.support.console.pages import words_in
from tests.support.managers.api import ServedApi, web


def release(number: int, state: stacks.ReleaseState.ValueType, *services: str) -> stacks.Release:
    made = stacks.Release(id=f"r{number}", stack="shop", number=number, state=state)
    made.contents.secrets.add(file_id=f"f{number}").spec.name = "shop_key"
    for name in services:
        made.contents.services.append(web(name, image=f"nginx:{number}"))
        made.contents.services[-1].task.container.env.append(f"PASSWORD=hunter{number}")
    return made


def test_a_release_is_compared_with_the_last_one_that_served(tmp_path: Path) -> None:
    history = (
        release(1, stacks.RELEASE_STATE_SERVED, "shop_web", "shop_old"),
        release(2, stacks.RELEASE_STATE_FAILED, "shop_web"),
        release(3, stacks.RELEASE_STATE_SERVED, "shop_web", "shop_new", "shop_of-another-release"),
    )
    history[2].changes[:] = ["+new", "-old", "web", "secret key"]
    with ServedApi(tmp_path / "s") as served:
        files = (stacks.ReleaseFile(id=f"f{number}", stack="shop", data=b"hunter%d" % number) for number in (1, 2, 3))
        served.commit([Create(each) for each in (*files, *history)])
        page = release_page(read_release(served.session.control(), "shop", 3))
    assert words_in(page.regions()["changes"].html()) == (
        "New service shop_new Removed service shop_old Changed service shop_web - removed Image: nginx:1 "
        "+ added Image: nginx:3 ~ changed Env: PASSWORD Changed secret shop_key : it has new content"
    )
    assert "hunter" not in page.html()
