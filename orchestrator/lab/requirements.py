"""Checks that this machine has the programs and the kernel features that a lab needs, and names what is missing.

The kernel's configuration may be unreadable, and a module may not load. So each feature is tried in a temporary network
namespace. A kernel that has them all is not tried again until the next boot.
"""

import contextlib
import os
import shlex
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition
from swarm.host import process

from orchestrator.client import sudo

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
CAPABILITIES = {"CAP_SYS_ADMIN": 21, "CAP_NET_ADMIN": 12}  # their numbers
# Debian's package of each program that every lab needs. Either of A|B will do.
PACKAGES = {
    "ip": "iproute2",
    "nft": "nftables",
    "crun|runc": "crun",
    "conmon": "conmon",
    "buildah": "buildah netavark",
}


class Feature(NamedTuple):
    name: str  # the kernel's option, without CONFIG_
    trial: str  # for `sh`
    only_for: str = ""  # what fails without it, if the rest of a lab works


def _rule(rule: str, family: str = "ip", hook: str = "filter hook input") -> str:
    return shlex.join(["nft", f"table {family} trial {{ chain trial {{ type {hook} priority 0; {rule}; }}; }}"])


def _controller(name: str) -> str:
    return f"test -d /sys/fs/cgroup/{name} || grep -qw {name} /sys/fs/cgroup/cgroup.controllers"


FEATURES = (
    Feature("BRIDGE", "ip link add type bridge"),
    Feature("VETH", "ip link add type veth"),
    Feature("VXLAN", "ip link add type vxlan id 1 dstport 4789"),
    Feature("NF_TABLES_IPV4", _rule("accept")),
    Feature("NF_TABLES_INET", _rule("accept", "inet")),
    Feature("NF_TABLES_NETDEV", _rule("accept", "netdev", "filter hook ingress device lo")),
    Feature("NFT_CT", _rule("ct state new")),
    Feature("NF_CONNTRACK_MARK", _rule("ct mark set 1")),
    Feature("NFT_CONNLIMIT", _rule("ct count over 1")),
    Feature("NFT_NAT", _rule("dnat to 127.0.0.1", hook="nat hook output")),
    Feature("NFT_MASQ", _rule("masquerade", hook="nat hook postrouting")),
    Feature("NFT_NUMGEN", _rule("meta mark set numgen inc mod 2")),
    Feature("NFT_REJECT", _rule("reject")),
    Feature("NFT_FIB_IPV4", _rule("fib daddr type local")),
    Feature("IP_MULTIPLE_TABLES", "ip rule add fwmark 1 table 1"),
    Feature("NETFILTER_EGRESS", _rule("accept", "netdev", "filter hook egress device lo"), "the routing mesh"),
    Feature("NF_CONNTRACK_ZONES", _rule("ct original zone set 1"), "the routing mesh"),
    Feature("NFT_FIB_INET", _rule("fib daddr type local", "inet"), "`swarm update --firewall`"),
    Feature("NF_TABLES_BRIDGE", _rule("accept", "bridge"), "`lab break tunnel-tcp`"),
    Feature("WIREGUARD", "ip link add type wireguard || ip tuntap add mode tun", "encryption"),
    Feature("MEMCG", _controller("memory"), "memory limits"),
    Feature("CGROUP_SCHED", _controller("cpu"), "CPU limits"),
    Feature("CGROUP_PIDS", _controller("pids"), "process limits"),
)


def check_programs(further: Mapping[str, str]) -> None:
    """Checks that the machine has the programs for a lab.

    `further` adds to PACKAGES. Raises FailedPrecondition with the command that installs all missing programs."""
    wanted = {**PACKAGES, **further}
    if missing := [package for names, package in wanted.items() if not any(map(shutil.which, names.split("|")))]:
        raise FailedPrecondition(
            "the lab needs programs that are not in PATH; on Debian or Ubuntu, install them with "
            f"`{sudo.as_root('apt-get')} install --no-install-recommends {' '.join(missing)}`"
        )


async def check_rights() -> None:
    """Raises FailedPrecondition unless this process may make namespaces, mounts and links."""
    if lacking := await missing_rights():
        raise FailedPrecondition(
            f"a lab needs {lacking}; run it as root on a Linux machine, in a virtual machine, or in a privileged container"
        )


async def missing_rights() -> str:
    """What keeps this process from making namespaces, mounts and links. Empty if nothing does."""
    if os.geteuid() != 0:
        return "root"
    effective = int(Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0], 16)
    if names := [name for name, bit in CAPABILITIES.items() if not effective >> bit & 1]:
        return f"{' and '.join(names)}, which root lacks here"
    done = await process.run(["unshare", "--net", "--mount", "true"], check=False)
    return f"new namespaces, which this machine forbids ({done.complaint})" if done.exit_code else ""


async def check_kernel(record: Path) -> list[str]:
    """Returns a warning for each optional feature that is missing. Raises FailedPrecondition for the others.

    The file `record` remembers the boot in which nothing was missing."""
    boot = BOOT_ID.read_text()
    with contextlib.suppress(FileNotFoundError):
        if record.read_text() == boot:
            return []
    missing = [feature for feature in FEATURES if (await _try(feature.trial)).exit_code]
    if needed := [f"CONFIG_{feature.name}" for feature in missing if not feature.only_for]:
        raise FailedPrecondition(
            f"Linux {os.uname().release} lacks {', '.join(needed)}, which a lab needs; reboot if the kernel was just "
            "upgraded, or use one that has them, such as Debian's (in WSL: `wsl --update`)"
        )
    if not missing:
        record.write_text(boot)
    return [f"Warning: CONFIG_{one.name} is off in this kernel, so {one.only_for} will fail" for one in missing]


async def _try(script: str) -> process.Completed:
    return await process.run(["unshare", "--net", "sh", "-c", script], check=False)
