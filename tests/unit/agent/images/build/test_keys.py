"""What the cache key of a step covers."""

from dataclasses import fields, replace
from typing import Any

import pytest

from agent.images.build import graph
from agent.images.build.keys import mount_key, step_key

RUN = graph.Run(("make",), ("A=b",), "/", "", "linux/amd64")
COPY = graph.Copy((graph.Selection(graph.Context(), "/a"),), "/b")
MOUNTS = (
    graph.BindMount("/x", graph.Context()),
    graph.CacheMount("/x", "id"),
    graph.TmpfsMount("/x"),
    graph.SecretMount("/x", "id"),
    graph.SshMount("/x"),
)


def _variations(value: Any) -> dict[str, Any]:
    """The value with another content in one field, by the name of that field."""
    return {field.name: replace(value, **{field.name: "other"}) for field in fields(value)}


@pytest.mark.parametrize("operation", [RUN, COPY, graph.MakeDirectory("/a", "")])
def test_every_field_of_an_operation_counts_except_proxies(operation: graph.Operation) -> None:
    for name, other in _variations(operation).items():
        assert (step_key("", other, []) == step_key("", operation, [])) == (name == "proxies"), name


@pytest.mark.parametrize("mount", MOUNTS)
def test_every_field_of_a_mount_counts_except_where_its_files_come_from(mount: graph.Mount) -> None:
    def key(one: graph.Mount) -> str:
        return step_key("", replace(RUN, mounts=(one,)), [])

    for name, other in _variations(mount).items():
        assert (key(other) == key(mount)) == (name == "tree"), name


def test_the_parent_the_files_and_the_settings_count() -> None:
    cases: list[Any] = [("p", RUN, ["d"]), ("q", RUN, ["d"]), ("p", RUN, ["e"]), ("p", RUN, ["d"], ("192.0.2.1 db",))]
    assert len({step_key(*case) for case in cases}) == len(cases)


def test_cache_mounts_with_one_id_share_a_directory_wherever_they_are_mounted() -> None:
    mount = graph.CacheMount("/x", "id")
    assert mount_key(mount, "") == mount_key(replace(mount, target="/y", sharing="locked"), "")
    assert len({mount_key(one, "") for one in (mount, replace(mount, id="other"), replace(mount, uid=7))}) == 3
