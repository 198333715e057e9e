"""`./dev lock`: writes the three locks of pyproject.toml with uv, and that of Python itself. Arguments go to `uv pip compile`.

Locked versions stay unless pyproject.toml excludes them, or `--upgrade` or `--upgrade-package NAME` is given. Each lock is
constrained by those before it, so they agree. The first line has a digest of the requirements, which reveals a stale lock.
"""

import hashlib
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from orchestrator.servers.package import interpreter
from tests import ROOT
from tests.support import python_lock

RUNTIME = ROOT / "orchestrator/servers/package/runtime.lock"
BUILD = ROOT / "orchestrator/servers/package/build.lock"
TOOLS = ROOT / "tests/tools.lock"
RELEASED = ROOT / "tests/frozen/locks-11"  # build.lock and runtime.lock of the last release for a system's own Python
PYTHON = interpreter.VERSION
# For `pip install --editable`, and for dependencies that come as source archives.
BUILDERS = ("editables", "pip", "setuptools>=70.1")
UV = (sys.executable, "-m", "uv", "--quiet", "--no-python-downloads")


def requirements() -> dict[Path, list[str]]:
    """What pyproject.toml asks of each lock."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    extras = settings["project"]["optional-dependencies"].values()
    return {
        RUNTIME: settings["project"]["dependencies"],
        BUILD: [*settings["build-system"]["requires"], *BUILDERS],
        TOOLS: [line for extra in extras for line in extra if not line.startswith("swarmctl[")],
    }


def heading(lines: list[str]) -> str:
    digest = hashlib.sha256(repr((PYTHON, sorted(lines))).encode()).hexdigest()[:16]
    return f"# Written by `./dev lock` from the requirements {digest} of pyproject.toml. Do not edit.\n"


def main() -> None:
    texts: dict[Path, str] = {}
    with tempfile.TemporaryDirectory() as scratch:
        for path, lines in requirements().items():
            draft = Path(scratch, path.name)
            draft.write_text(path.read_text() if path.exists() else "")
            command = [
                *UV, "pip", "compile", "-", "--universal", "--generate-hashes", "--no-header", "--no-annotate",
                f"--python={sys.executable}", f"--python-version={PYTHON}",
                *(f"--constraints={scratch}/{earlier.name}" for earlier in texts), f"--output-file={draft}", *sys.argv[1:],
            ]  # fmt: skip
            if subprocess.run(command, input="\n".join(lines), text=True, cwd=ROOT, check=False).returncode:
                sys.exit(f"Error: uv could not resolve {path.name}, so no lock was changed; see above")
            texts[path] = heading(lines) + draft.read_text()
    texts[interpreter.LOCK] = python_lock.text(sys.argv[1:])
    for path, text in texts.items():
        path.write_text(text)


if __name__ == "__main__":
    main()
