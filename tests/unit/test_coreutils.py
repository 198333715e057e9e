"""Python calls the system itself, because the coreutils of GNU and of Rust differ. This test does not read shell scripts."""

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROGRAMS = (
    "cat chgrp chmod chown cp dd df du env head install ln mkdir mv rm rmdir sleep stat sync timeout touch truncate"
)
ALLOWED = {
    ("agent/images/storage/rootfs.py", "cp"),  # keeps holes, reflinks and all attributes
    ("agent/volumes/mounting.py", "cp"),
    ("agent/volumes/mounting.py", "stat"),  # of a mount that may hang, and a thread cannot be killed
    ("orchestrator/lab/disks.py", "cp"),
    ("orchestrator/servers/setup/ports.py", "timeout"),  # over ssh
}


def programs_in(source: str) -> Iterator[str]:
    """The programs of coreutils that begin a list, if that list is the first argument of a call."""
    if not any(f'["{name}",' in source for name in PROGRAMS.split()):  # parsing all files takes seconds
        return
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(args=[ast.List(elts=[ast.Constant(value=str(name)), *_]), *_]) if name in PROGRAMS.split():
                yield name


def test_no_new_code_runs_coreutils() -> None:
    files = (path for top in ("agent", "orchestrator", "proto") for path in (ROOT / top).rglob("*.py"))
    found = {(str(path.relative_to(ROOT)), name) for path in files for name in programs_in(path.read_text())}
    assert found - ALLOWED == set()
