"""A node's reports fit the limits of the managers, and say what they leave out."""

from typing import Any

import pytest
from swarm.rules.reports import (
    INCOMPLETE,
    MAX_DESCRIPTION_BYTES,
    MAX_LABEL_BYTES,
    MAX_STATUS_BYTES,
    fit_description,
    fit_status,
)
from swarm.v1 import types_pb2 as types

from agent.network import attachments
from orchestrator.core.dispatcher.sessions.reports import shorten_and_check_description

LISTS = [each for each in types.NodeDescription.DESCRIPTOR.fields if each.is_repeated and each.name != "engine_labels"]


def images(count: int) -> list[types.ImageReport]:
    return [types.ImageReport(image_id=f"sha256:{number:064x}", since={"seconds": 1 << 31}) for number in range(count)]


def volumes(count: int) -> list[types.UsedVolume]:
    return [types.UsedVolume(name=f"shop_data_{number}", used_at={"seconds": 1 << 31}) for number in range(count)]


def test_a_description_that_fits_stays_as_it_is() -> None:
    whole = types.NodeDescription(hostname="w1", images=images(100), used_volumes=volumes(1000))
    assert fit_description(whole) == whole


@pytest.mark.parametrize("name", [each.name for each in LISTS if each.name != "images"])
def test_each_list_is_cut_with_a_problem_that_names_it(name: str) -> None:
    whole = types.NodeDescription(engine_labels={"large": "x" * (MAX_LABEL_BYTES - 20)})
    entries: Any = getattr(whole, name)
    for _ in range(3000):
        entries.add() if hasattr(entries, "add") else entries.append("x")
    fitted = fit_description(whole)
    assert fitted.ByteSize() <= MAX_DESCRIPTION_BYTES and fitted.engine_labels == whole.engine_labels
    assert fitted.problems[-1].kind == INCOMPLETE and f"of 3000 {name.replace('_', ' ')}" in fitted.problems[-1].problem
    assert fit_description(fitted) == fitted, "a manager fits it again"


def test_images_follow_later_also_beside_too_many_volumes() -> None:
    waiting, rounds = images(750), 0
    while waiting:
        fitted = fit_description(types.NodeDescription(images=waiting, used_volumes=volumes(3000)))
        assert list(fitted.images) == waiting[: len(fitted.images)] and "images" not in fitted.problems[0].problem
        assert list(fitted.used_volumes[:800]) == volumes(800)
        waiting, rounds = waiting[len(fitted.images) :], rounds + 1
        assert rounds < 40


def test_containers_keep_their_addresses_whatever_else_the_node_has() -> None:
    requests = [types.AttachmentRequest(container_id=f"{number:064x}") for number in range(attachments.MAX_BYTES // 68)]
    whole = types.NodeDescription(attachments=requests, used_volumes=volumes(3000), images=images(3000))
    assert list(fit_description(whole).attachments) == requests


def test_a_manager_fits_a_description_that_is_too_large() -> None:
    sent = types.NodeDescription(images=images(10_000), volume_drivers=[{"name": "nfs", "error": "one\n\ttwo\x1b"}])
    shorten_and_check_description(sent)
    assert sent.ByteSize() <= MAX_DESCRIPTION_BYTES and len(sent.images) > 700 and not sent.problems
    assert sent.volume_drivers[0].error == r"one two\x1b"


def test_a_task_with_thousands_of_open_ports_has_a_status() -> None:
    fitted = fit_status(types.TaskStatus(state=types.TASK_STATE_RUNNING, open_ports=range(20_000, 30_000)))
    assert fitted.ByteSize() <= MAX_STATUS_BYTES and fitted.open_ports[:1000] == list(range(20_000, 21_000))


def test_a_manager_drops_the_reports_of_volumes_whose_names_are_paths() -> None:
    names = ["../data", "user-a/../../b", "..", "", "lost+found", "data", "d"]
    entries = [{"name": name} for name in names]
    sent = types.NodeDescription(used_volumes=entries, volumes=entries, contents=entries, missing_volumes=names)
    shorten_and_check_description(sent)
    for reports in (sent.used_volumes, sent.volumes, sent.contents):
        assert [each.name for each in reports] == sent.missing_volumes == ["data", "d"]
