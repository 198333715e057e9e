"""What each operating system prints about itself, and what a setup makes of it."""

from pathlib import Path

import pytest

from orchestrator.servers import systems
from orchestrator.servers.hosts import Facts, parse_facts
from orchestrator.servers.package import PackageTarget
from orchestrator.servers.setup.checks import JoinedSwarm, warnings
from orchestrator.servers.setup.plan import plan
from orchestrator.servers.setup.wishes import Wish

# By name: ID and VERSION_ID, ID_LIKE, the kernel, glibc, and dpkg's processor.
HOSTS = {
    "Debian 11": ("debian 11", "", "5.10.0-32-amd64", "2.31", "amd64"),
    "Debian 12": ("debian 12", "", "6.1.0-40-cloud-amd64", "2.36", "amd64"),
    "Debian 13": ("debian 13", "", "6.12.48+deb13-amd64", "2.41", "amd64"),
    "Debian sid": ("debian ", "", "7.2.1+deb14-amd64", "2.42", "amd64"),
    "Ubuntu 20.04": ("ubuntu 20.04", "debian", "5.4.0-200-generic", "2.31", "amd64"),
    "Ubuntu 22.04": ("ubuntu 22.04", "debian", "6.8.0-1015-aws", "2.35", "amd64"),
    "Ubuntu 24.04": ("ubuntu 24.04", "debian", "6.8.0-71-generic", "2.39", "amd64"),
    "Ubuntu 25.10": ("ubuntu 25.10", "debian", "6.17.0-5-generic", "2.42", "amd64"),
    "Ubuntu 26.04": ("ubuntu 26.04", "debian", "7.0.0-14-generic", "2.43", "amd64"),
    "Linux Mint 21": ("linuxmint 21", "ubuntu debian", "5.15.0-91-generic", "2.35", "amd64"),
    "Linux Mint 22": ("linuxmint 22", "ubuntu debian", "6.8.0-38-generic", "2.39", "amd64"),
    "Raspbian 12": ("raspbian 12", "debian", "6.6.51+rpt-rpi-v7", "2.36", "armhf"),
    "Rocky Linux 9.7": ("rocky 9.7", "rhel centos fedora", "5.14.0-611.el9", "2.34", ""),
    "RHEL 10.0": ("rhel 10.0", "centos fedora", "6.12.0-55.el10", "2.39", ""),
    "Fedora 41": ("fedora 41", "", "6.11.4-301.fc41", "2.40", "amd64"),  # with dpkg installed
    "Amazon Linux 2023": ("amzn 2023", "fedora", "6.1.112-122.amzn2023", "2.34", ""),
    "Arch Linux": ("arch ", "", "6.17.1-arch1-1", "2.42", ""),
}


def host(name: str, **changes: str) -> Facts:
    system, like, kernel, glibc, architecture = HOSTS[name]
    printed = {
        "name": name,
        "system": system,
        "family": f"{system.split()[0]} {like}",
        "kernel": kernel,
        "glibc": f"glibc {glibc}",
        "architecture": architecture,
        "systemd": "/run/systemd/system",
        "users": "         0          0 4294967295",
        "memory": "MemTotal:         468000 kB",
        "component": "universe" if "ubuntu" in system + like else "main",
        "cloud-init": "status: done",
        "disk": "/dev/sda1 40000000 10000000 30000000 25% /",
        "address": "2: eth0    inet 10.0.0.2/24 scope global eth0",
    }
    return parse_facts("".join(f"{key} {value}\n" for key, value in (printed | changes).items()), 0, 0)


def refusal(facts: Facts) -> str:
    plans, refused = plan({Wish("a"): facts}, JoinedSwarm("26.1.1"))
    assert len(plans) + len(refused) == 1
    return refused.get(Wish("a"), "")


def test_each_row_of_the_table_has_a_host_here() -> None:
    assert {systems.find(one.system, one.family) for one in map(host, HOSTS)} == {*systems.SYSTEMS, None}


@pytest.mark.parametrize("architecture", ["amd64", "arm64"])
@pytest.mark.parametrize("name", [system.name for system in systems.SUPPORTED])
def test_a_supported_system_gets_the_package_for_its_processor(name: str, architecture: str) -> None:
    facts = host(name, architecture=architecture)
    assert (refusal(facts), list(warnings(facts))) == ("", [])
    assert facts.target == PackageTarget(architecture)


@pytest.mark.parametrize("name", ["Debian sid", "Ubuntu 25.10", "Linux Mint 22"])
def test_an_unlisted_derivative_takes_part_with_a_warning(name: str) -> None:
    facts = host(name)
    assert not refusal(facts)
    assert list(warnings(facts)) == [f"{name} is not tested; if it fails, {systems.ADVICE}"]


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("Debian 11", "too old"),
        ("Ubuntu 20.04", "glibc 2.31, and the package needs 2.36"),
        ("Ubuntu 22.04", "too old; use Debian 12, Debian 13, Ubuntu 24.04 or Ubuntu 26.04"),
        ("Linux Mint 21", "glibc 2.35"),
        ("Raspbian 12", "armhf; use a 64-bit system"),
        ("Rocky Linux 9.7", "needs apt"),
        ("RHEL 10.0", "needs apt"),
        ("Fedora 41", "needs apt"),
        ("Amazon Linux 2023", "buildah"),
        ("Arch Linux", "no apt"),
    ],
)
def test_an_unsupported_system_is_refused_by_name(name: str, reason: str) -> None:
    said = refusal(host(name))
    assert said.startswith(f"{name} is not supported") and reason in said


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"architecture": "i386"}, "64-bit"),
        ({"users": "         0     100000      65536"}, "use a virtual machine"),
        ({"memory": "MemTotal: 204800 kB"}, "only 200 MiB of memory"),
        ({"component": "main"}, "add-apt-repository universe"),
    ],
)
def test_a_supported_system_may_lack_something(changes: dict[str, str], reason: str) -> None:
    assert reason in refusal(host("Ubuntu 24.04", **changes))


def test_a_private_mirror_may_replace_universe() -> None:
    assert not refusal(host("Ubuntu 24.04", component="ours", available="netavark"))


def test_a_cloud_init_that_does_not_finish_is_a_warning() -> None:
    facts = host("Debian 13", **{"cloud-init": "status: running"})
    assert not refusal(facts) and "cloud-init has not finished" in next(warnings(facts))


def test_the_manual_has_the_table() -> None:
    table = "| system | support |\n| --- | --- |\n"
    for system in systems.SYSTEMS:
        support = f"refused: {system.refusal}" if system.refusal else f"tested {system.tested}"
        table += f"| {system.name} | {support} |\n"
    manual = (Path(__file__).parents[4] / "docs/guides/servers.md").read_text()
    assert f"{table}\n" in manual, f"docs/guides/servers.md must have this table:\n{table}"
