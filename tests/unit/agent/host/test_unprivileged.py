import subprocess
from pathlib import Path

import pytest
from swarm.host.python import python

from agent.host import unprivileged


@pytest.mark.root
def test_a_module_below_a_private_directory_runs_but_reads_nothing_beside_it(tmp_path: Path) -> None:
    code, private = tmp_path / "code", tmp_path / "private"
    code.mkdir()
    private.touch()
    tmp_path.chmod(0o700)
    (code / "who.py").write_text("import os, sys; print(os.getuid(), os.getgroups(), os.access(sys.argv[1], os.R_OK))")
    command = python(unprivileged.__file__, "who", str(private))
    assert subprocess.check_output(command, env={"PYTHONPATH": str(code)}, text=True) == "65534 [] False\n"
