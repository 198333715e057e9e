"""The console below our systemd unit, behind ufw."""

import re

from tests.support.servers import Host, servers
from tests.support.waiting import eventually


def test_a_session_works_at_a_manager_and_a_worker_and_after_a_restart() -> None:
    with servers(["bookworm", "bookworm"], installed=True) as site:
        site.form_swarm()
        manager, worker = site.hosts

        def curl(host: Host, path: str, options: str = "") -> str:
            target = f"--connect-to ::{host.name}:443 https://console.test{path}"
            return site.laptop.run(f"curl -skL -m 60 -b /tmp/jar -c /tmp/jar {options} {target}", check=False).stdout

        manager.swarmctl("swarm", "update", "--proxy-constraint-add", "node.platform.os==linux")
        manager.swarmctl("console", "enable", "--domain=console.test")
        (form,) = re.findall(r"token=\w+", manager.swarmctl("user", "invite", "alice", "--admin").stdout)
        eventually(lambda: "swarmctl console open" in curl(manager, "/"), timeout=120)
        assert "alice" in curl(manager, "/login", f"-H 'Origin: https://console.test' -d {form}")
        manager.run("systemctl restart swarmd")
        for host in (worker, manager):
            eventually(lambda host=host: worker.name in curl(host, "/"), timeout=120)
            processes = host.run("ps -e -ww -o user,args").stdout.splitlines()
            assert {line.split()[0] for line in processes if "orchestrator.console" in line} == {"nobody"}
