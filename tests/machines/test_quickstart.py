"""The README's first command on a machine that has nothing installed."""

from pathlib import Path

from tests.support.machines import disks, machine


def test_the_quickstart_succeeds_on_a_fresh_machine(tmp_path: Path) -> None:
    with machine.running([disks.fresh()], tmp_path, online=True) as [fresh]:
        fresh.copy_project()
        said = fresh.run("cd project && ./dev quickstart", timeout=3600)
        assert said.count("was answered by") == 3, said  # three answers from three containers
        assert "Open https://web.localhost:8443/" in said
        assert fresh.run("project/.venv/bin/swarmctl service ls").count("3/3") == 1
