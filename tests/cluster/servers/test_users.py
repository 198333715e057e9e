"""A user reaches servers behind ufw with nothing but an invitation."""

import pytest

from tests.support.servers import servers
from tests.support.servers.reachability import reached, soon

pytestmark = pytest.mark.cluster


def test_the_managers_ports_are_open_while_there_are_users() -> None:
    with servers(["bookworm"], installed=True) as site:
        (host,), laptop = site.hosts, site.laptop
        host.swarmctl("swarm", "init", "--firewall", "--advertise-addr", host.address)
        soon(lambda: not reached(laptop, [host]))
        invited = laptop.swarmctl(f"--host=ssh://root@{host.name}", "user", "invite", "ann", "--admin").stdout
        soon(lambda: reached(laptop, [host]) == {f"{host.name}:2377", f"{host.name}:2378"})
        laptop.run(next(line for line in invited.splitlines() if "swarm://" in line))
        assert host.name in laptop.swarmctl("node", "ls").stdout
        host.swarmctl("user", "rm", "ann")
        soon(lambda: not reached(laptop, [host]))
