import pytest

from agent.runtime import mount_points
from agent.runtime.interface import BindMount, TmpfsMount


@pytest.mark.parametrize(("link", "created"), [("{}/host", []), ("../host", []), ("v1", ["volume/v1/cache"])])
def test_links_are_followed_only_within_the_volume(tmp_path, link, created):
    for name in ("host", "volume/v1"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "volume/current").symlink_to(link.format(tmp_path))
    mount_points.provide([BindMount(tmp_path / "volume", "/site", read_only=True), TmpfsMount("/site/current/cache")])
    assert [name for name in ("host/cache", "volume/v1/cache") if (tmp_path / name).exists()] == created
