"""The README's commands on systems without Python 3.15. They need no emulation, but the images of the stand-ins for Ubuntu."""

import pytest

from tests.support.servers import servers, workstations


@pytest.mark.parametrize(
    ("system", "as_root"),
    [
        ("bookworm", "sudo {}"),
        ("trixie", "sudo su - -c 'cd /home/ann/swarmctl && {}'"),
        ("noble", "sudo {}"),
        ("resolute", "sudo {}"),
    ],
    ids=["debian-12", "debian-13", "ubuntu-24.04", "ubuntu-26.04"],
)
def test_the_quickstart_and_the_quick_tests_pass(system: str, as_root: str) -> None:
    with servers([system], image=workstations.workstation) as site:
        [machine] = site.hosts
        workstations.clone(machine)

        def run(command: str) -> str:
            return workstations.as_ann(machine, f"cd swarmctl; {as_root.format(command)}")

        assert run("./dev quickstart").count("was answered by") == 3
        run(".venv/bin/swarmctl service rm web")
        assert "converged" in run(".venv/bin/swarmctl service create --replicas 3 web")
        assert machine.run("readlink -f /home/ann/swarmctl/.venv/bin/python").stdout.startswith(
            "/home/ann/swarmctl/.python/"
        )
        run(".venv/bin/swarmctl lab down")
        assert run("./dev test --quick").splitlines()[-1].startswith("Passed")
        assert not machine.run("find /home/ann ! -user ann").stdout
