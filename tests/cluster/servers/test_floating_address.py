"""A floating address with the real package, systemd and firewalls: power cuts, a reboot, an upgrade and an uninstall."""

import contextlib
from collections.abc import Iterator

from tests.support.servers import Site, load
from tests.support.servers.floating import ADDRESS, PUBLISHED, ROUTE, TIMEOUT, cut_power, floating_site
from tests.support.waiting import eventually


@contextlib.contextmanager
def visited(site: Site, step: str, lost: list[str]) -> Iterator[None]:
    """Adds the failed requests to `lost`."""
    with load(site, [ROUTE, PUBLISHED]) as fresh, load(site, [ROUTE], keep_alive=True) as reused:
        yield
    assert fresh.answered and reused.answered
    lost += (f"{step}: {request}" for request in fresh.lost + reused.lost)
    print(step, fresh, reused)  # for the report of a failure


def test_one_address_serves_through_power_cuts_a_reboot_and_an_upgrade_and_is_uninstalled() -> None:
    lost: list[str] = []
    with floating_site() as swarm:
        site = swarm.site
        swarm.settle()
        for host in site.hosts:
            with visited(site, f"move to {host.name}", lost):
                swarm.move_to(host)
            cut_power(host)
            successor = swarm.holder()
            host.boot()
            assert swarm.settle() is successor

        with visited(site, "reboot", lost):
            successor.reboot()
            holder = swarm.settle()
        assert holder is not successor

        with visited(site, "upgrade", lost):
            swarm.upgrade()
        assert swarm.settle() is holder
        eventually(lambda: ADDRESS not in holder.swarmctl("status", check=False).stdout, timeout=TIMEOUT)
        for host in site.hosts:
            assert host.run("systemctl is-active keepalived", check=False).stdout == "inactive\n"

        for _ in site.hosts:  # each is the holder when its turn comes, the last one without a quorum
            (holder,) = eventually(swarm.holders, timeout=TIMEOUT)
            holder.swarmctl("system", "uninstall", "--force", timeout=540)
            assert holder not in swarm.holders()
            assert not holder.run("pgrep -a keepalived; ip -o address show to 127.0.0.83", check=False).stdout
            assert "table inet swarm" not in holder.run("nft list tables").stdout
    assert not lost
