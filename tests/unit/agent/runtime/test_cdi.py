"""CDI files: what a node offers, and what a container gets."""

import json
import random
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from swarm.basics.errors import FailedPrecondition, InvalidArgument

from agent.runtime.cdi import MAX_NAMES, CdiFiles, check_mounts, device_nodes
from agent.runtime.spec.access import apply_cdi_edits
from agent.runtime.spec.document import specification
from tests.support.agents.runtime_specs import HOST, ROOT, SETTINGS
from tests.support.cdi import write_gpus

GPU = "nvidia.com/gpu"
COMMON = {
    "env": ["PATH=/driver", "VISIBLE=void"],
    "deviceNodes": [{"path": "/dev/gpuctl", "type": "c", "major": 195, "minor": 255, "gid": 44, "fileMode": 0o20660}],
    "mounts": [{"hostPath": "/usr/lib/libgpu.so", "containerPath": "/lib/libgpu.so", "options": ["ro", "bind"]}],
    "hooks": [{"hookName": "createContainer", "path": "/usr/bin/hook", "args": ["hook", "links"], "timeout": 5}],
    "additionalGids": [44],
    "deviceCgroupRules": [{"type": "c", "major": 234, "minor": "any", "permissions": "rw"}],
}


def write(path: Path, kind: str, devices: dict[str, Any]) -> None:
    listed = [{"name": name, "containerEdits": edits} for name, edits in devices.items()]
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps({"cdiVersion": "0.7.0", "kind": kind, "devices": listed}, indent="\t"))


def test_a_gpu_counts_once_despite_its_names(tmp_path: Path) -> None:
    files = CdiFiles([tmp_path, tmp_path / "missing"])
    assert files.offers() == []
    path = write_gpus(tmp_path)
    (offer,) = files.offers()
    assert (offer.kind, offer.count, offer.ids, offer.aliases) == (GPU, 2, ["0", "1"], ["GPU-a", "GPU-b", "all"])
    path.unlink()
    assert files.offers() == []
    with pytest.raises(FailedPrecondition, match=r"no CDI file in .* has the device nvidia.com/gpu=0; load its driver"):
        files.edits([(GPU, "0")])


def test_all_is_a_device_only_if_there_is_no_other(tmp_path: Path) -> None:
    write(tmp_path / "a.json", "a.test/gpu", {"all": {"env": ["A=1"]}})
    write(tmp_path / "b.json", "b.test/fpga", {"x": {"env": ["X=1"]}, "y": {"env": ["Y=1"]}})
    files = CdiFiles([tmp_path])
    assert [(each.ids, each.aliases) for each in files.offers()] == [(["all"], []), (["x", "y"], ["all"])]
    assert [variable for each in files.edits([("b.test/fpga", "all")]) for variable in each.environment] == [
        "X=1",
        "Y=1",
    ]


def test_a_later_directory_overrides(tmp_path: Path) -> None:
    for name in ("etc", "run"):
        write(tmp_path / name / "gpu.json", GPU, {"0": {"env": [f"FROM={name}"]}})
    assert CdiFiles([tmp_path / "etc", tmp_path / "run"]).edits([(GPU, "0")])[-1].environment == ("FROM=run",)


@pytest.mark.parametrize(
    ("stale", "extra"), [("etc/nvidia.json", {}), ("etc/old.json", {"all": {}}), ("run/a.json", {"all": {}})]
)
def test_a_stale_file_adds_no_gpu(tmp_path: Path, stale: str, extra: dict[str, Any]) -> None:
    for path, uuid, card in ((stale, "GPU-old", "card0"), ("run/nvidia.json", "GPU-new", "card1")):
        gpu = {"deviceNodes": [{"path": "/dev/nvidia0"}, {"path": f"/dev/dri/{card}"}]}
        write(tmp_path / path, GPU, {"0": gpu, uuid: gpu, **extra})
    (offer,) = CdiFiles([tmp_path / "etc", tmp_path / "run"]).offers()
    assert (offer.count, offer.ids, offer.aliases) == (1, ["0"], ["GPU-new", "all"])


def test_files_for_single_devices_add_up(tmp_path: Path) -> None:
    for path, name in (("etc/a.json", "a"), ("run/b.json", "b")):
        write(tmp_path / path, GPU, {name: {"env": [f"NAME={name}"]}})
    assert CdiFiles([tmp_path / "etc", tmp_path / "run"]).offers()[0].ids == ["a", "b"]


def test_a_device_without_an_owner_belongs_to_the_containers_user(tmp_path: Path) -> None:
    write_gpus(tmp_path, **COMMON)
    nodes = device_nodes(CdiFiles([tmp_path]).edits([(GPU, "0")]), 1000, 100)
    assert {node.path: (node.uid, node.gid) for node in nodes} == {"/dev/gpuctl": (1000, 44), "/dev/gpu0": (1000, 100)}


def test_a_file_sets_the_rules_of_the_cgroup(tmp_path: Path) -> None:
    rules = [{"type": "c", "major": 234, "minor": "any"}, {"type": "b", "major": 234, "minor": 3, "permissions": "r"}]
    closed = {"path": "/dev/closed", "type": "c", "major": 234, "permissions": "none"}
    write_gpus(tmp_path, deviceCgroupRules=rules, deviceNodes=[closed])
    edits = CdiFiles([tmp_path]).edits([(GPU, "0")])
    document = specification(replace(SETTINGS, devices=device_nodes(edits)), ROOT, HOST, "/swarm/abc").document
    apply_cdi_edits(document, edits)
    assert "/dev/closed" in [node["path"] for node in document["linux"]["devices"]]
    assert [rule for rule in document["linux"]["resources"]["devices"] if rule.get("major") == 234] == [
        {"allow": True, "type": "c", "major": 234, "access": "rwm"},
        {"allow": True, "type": "b", "major": 234, "minor": 3, "access": "r"},
    ]


def test_edits_that_devices_have_in_common_apply_once(tmp_path: Path) -> None:
    write_gpus(tmp_path, **COMMON)
    edits = CdiFiles([tmp_path]).edits([(GPU, "GPU-b"), (GPU, "all")])
    nodes = {node.path: (node.major, node.minor, node.mode, node.gid) for node in device_nodes(edits)}
    assert nodes == {"/dev/gpuctl": (195, 255, 0o660, 44), "/dev/gpu1": (1, 7, 0o666, 0), "/dev/gpu0": (1, 5, 0o666, 0)}
    document = specification(SETTINGS, ROOT, HOST, "/swarm/abc").document
    apply_cdi_edits(document, edits)
    process = document["process"]
    assert [each for each in process["env"] if each.startswith(("PATH=", "VISIBLE="))] == COMMON["env"]
    assert process["user"]["additionalGids"].count(44) == 1
    assert [each["source"] for each in document["mounts"] if "gpu" in each["destination"]] == ["/usr/lib/libgpu.so"]
    assert document["hooks"] == {
        "createContainer": [{"path": "/usr/bin/hook", "args": ["hook", "links"], "timeout": 5}]
    }


def test_an_outdated_file_says_what_to_do(tmp_path: Path) -> None:
    write_gpus(tmp_path, deviceNodes=[{"path": "/dev/no-such-gpu"}], mounts=COMMON["mounts"])
    with pytest.raises(FailedPrecondition, match=r"needs /usr/lib/libgpu\.so, which this node lacks; load its driver"):
        check_mounts(CdiFiles([tmp_path]).edits([(GPU, "0")]))
    with pytest.raises(InvalidArgument, match="no device /dev/no-such-gpu on this node; load its driver, or generate"):
        device_nodes(CdiFiles([tmp_path]).edits([(GPU, "0")]))


@pytest.mark.parametrize(
    ("kind", "devices", "why"),
    [
        ("gpu", {"0": {}}, "needs a kind such as"),
        ("a.test/gpu", {"a\nb": {}}, "plain names"),
        ("a.test/gpu", {"0": {"mounts": [{"hostPath": "/a"}]}}, "'containerPath' is missing"),
        ("a.test/gpu", {"0": {"netDevices": [{"name": "a"}]}}, "netDevices is not supported"),
        ("a.test/gpu", {"0": {"deviceCgroupRules": [{"type": "a", "major": 1}]}}, "need the type b or c"),
        ("a.test/gpu", {str(number): {} for number in range(MAX_NAMES + 1)}, "at most 256 names"),
    ],
)
def test_a_bad_file_is_skipped(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str, devices: dict[str, Any], why: str
) -> None:
    write_gpus(tmp_path)
    write(tmp_path / "bad.json", kind, devices)
    files = CdiFiles([tmp_path])
    assert [each.kind for each in (*files.offers(), *files.offers())] == [GPU, GPU]
    (message,) = caplog.messages
    assert "bad.json is skipped" in message and why in message


@pytest.mark.parametrize("seed", range(2))
def test_a_damaged_file_raises_only_our_errors(tmp_path: Path, seed: int) -> None:
    rng, path = random.Random(seed), write_gpus(tmp_path, **COMMON)
    original = path.read_text()
    for _ in range(25):
        parent = document = yaml.safe_load(original)
        while True:
            key = rng.choice(list(parent) if isinstance(parent, dict) else range(len(parent)))
            if not isinstance(parent[key], dict | list) or rng.random() < 0.3:
                break
            parent = parent[key]
        parent[key] = rng.choice([None, 7, "text", [], [3], {"a": 1}, float("inf"), "/dev/\0"])
        path.write_text(yaml.safe_dump(document))
        files = CdiFiles([tmp_path])
        for offer in files.offers():
            assert 0 < offer.count == len(offer.ids)
            with suppress(InvalidArgument):
                device_nodes(files.edits([(offer.kind, "all")]))
