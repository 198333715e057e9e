"""The Python that we ship was built for old systems, so it lacks some calls and constants that mypy knows."""

import importlib
import re

from tests import ROOT

MODULES = ["errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket", "ssl", "termios", "time"]


def test_python_has_every_call_and_constant_of_the_system_that_the_source_uses() -> None:
    missing = set()
    for path in (path for top in ("agent", "orchestrator", "proto/swarm") for path in (ROOT / top).rglob("*.py")):
        text = path.read_text()
        for module in set(re.findall(r"^ *(?:lazy )?import (\w+)$", text, re.MULTILINE)).intersection(MODULES):
            used = re.findall(rf"(?<![\w./`\"-]){module}\.(\w+)", text)
            missing |= {f"{module}.{name}" for name in used if not hasattr(importlib.import_module(module), name)}
    assert not missing, "define these in swarm.host.linux"
