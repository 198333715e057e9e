"""Debian servers that boot their own systemd, sshd, journald, firewall and cgroup v2 hierarchy in namespaces.

`images` builds their root filesystems, `host` is one machine, `site` is a network of them with a laptop, and `traffic`
counts lost requests. They share this machine's kernel, so they have no cgroup controllers and no AppArmor:
tests/machines covers those. `stand_ins` has images that resemble Ubuntu, `workstations` those on which `./dev` runs,
and `internet` what lies beyond their router.
"""

from tests.support.servers.host import Host
from tests.support.servers.site import Site, servers
from tests.support.servers.traffic import load

__all__ = ["Host", "Site", "load", "servers"]
