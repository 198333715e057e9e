"""The audit log names the caller on each way in, and every manager has it."""

import re
import subprocess
from contextlib import closing
from pathlib import Path

import docker

from tests.support.lab import SWARMCTL, TestLab, isolate, temporary_lab
from tests.support.openssh import openssh
from tests.support.waiting import eventually


def audit(lab: TestLab, node: str = "m1") -> list[str]:
    """The records, without the names of hosts."""
    form = "{{.Type}} {{.User}} {{.Origin}}: {{.Action}} {{.Name}}"
    return [
        re.sub(r"@\S+", "", line).strip() for line in lab.swarmctl("audit", "--format", form, node=node).splitlines()
    ]


def test_each_way_in_names_its_caller_and_the_log_outlives_its_leader(tmp_path: Path) -> None:
    with temporary_lab(2, 0, with_registry=False) as lab, openssh() as login:
        isolate(lab, "m1", "m2")
        lab.lead("m1")
        follower = lab.host("m2")

        def run(environment: dict[str, str], *words: str) -> int:
            return subprocess.run([SWARMCTL, *words], env=environment, timeout=90, check=False).returncode

        over_ssh = login.environment | {"USER": "ann", "SWARM_HOST": f"ssh://root@m2{follower.run_directory}"}
        assert run(over_ssh, "network", "create", "one") == 0
        outside = lab.outside(tmp_path / "bob", "m2")
        assert run(outside, "network", "rm", "one") == 0
        lab.swarmctl("cert", "issue", "--role", "viewer", "--output", str(tmp_path / "vic"), "vic")
        assert run(outside | {"SWARM_TLS": str(tmp_path / "vic")}, "service", "rm", "any") != 0
        lab.import_busybox("box", "sleep", "echo")
        lab.swarmctl("service", "create", "--name", "web", "--stop-grace-period", "1ms", "box", "/bin/sleep", "1d")
        assert run(outside, "exec", "web", "/bin/echo", "hunter2") == 0
        with closing(docker.DockerClient(f"unix://{lab.host('m1').docker_socket}")) as client:
            client.secrets.create(name="db", data=b"hunter2")
            box = client.containers.run("box", "/bin/sleep 1d", name="solo", network_mode="none", detach=True)
            box.exec_run("/bin/echo hunter2")
            box.remove(force=True)
        here = lab.layout.gateway
        expected = {
            "change ann as root ssh: network create one",
            f"change bob {here}: network remove one",
            f"refusal vic {here}: service remove any",
            f"access bob {here}: exec web.1",
            "change root docker: secret create db",
            "change root docker: container create solo",
            "access root docker: exec solo",
            "change root docker: container remove solo",
        }

        def is_complete(node: str) -> bool:
            found = audit(lab, node)
            assert expected <= set(found) and sum("network" in line for line in found) == 2, "\n".join(found)
            return True

        eventually(lambda: is_complete("m1"))
        assert "hunter2" not in lab.swarmctl("audit", "--format", "full")
        lab.swarmctl("node", "demote", "m1")
        eventually(lambda: not lab.host("m1").control_socket.exists(), timeout=90)
        lab.kill("m1")
        eventually(lambda: is_complete("m2"), timeout=90)
