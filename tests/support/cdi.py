"""A CDI file in the shape of NVIDIA's, with devices that every host has in place of GPUs."""

from pathlib import Path
from typing import Any

import yaml

STAND_INS = ("/dev/zero", "/dev/full")


def write_gpus(directory: Path, **common: Any) -> Path:
    """Two GPUs, each under its index and its UUID, and `all`. `common` are the edits for any of them."""
    nodes = [{"path": f"/dev/gpu{index}", "hostPath": path} for index, path in enumerate(STAND_INS)]
    names = {"0": nodes[:1], "1": nodes[1:], "GPU-a": nodes[:1], "GPU-b": nodes[1:], "all": nodes}
    document = {
        "cdiVersion": "0.7.0",
        "kind": "nvidia.com/gpu",
        "devices": [{"name": name, "containerEdits": {"deviceNodes": own}} for name, own in names.items()],
        "containerEdits": common,
    }
    directory.mkdir(exist_ok=True)
    (directory / "gpus.yaml").write_text(yaml.safe_dump(document))
    return directory / "gpus.yaml"
