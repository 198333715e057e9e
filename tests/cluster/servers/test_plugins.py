"""Volume plugins under systemd, whose mounts are shared, and with Debian 13's buildah and crun."""

from collections.abc import Iterator

import pytest

from tests.support import plugins
from tests.support.programs import program
from tests.support.servers import Site, servers
from tests.support.waiting import eventually

UNIT = """[Unit]
Before=swarmd.service
[Service]
ExecStart=/usr/local/bin/rclone serve docker --forget-state
[Install]
WantedBy=multi-user.target
"""
SCRIPT = "trap 'echo bye >/one/one; echo bye >/two/two; exit' TERM; sleep 9999 & wait"


@pytest.fixture
def site() -> Iterator[Site]:
    with servers(["trixie"], installed=True, firewall=None) as made:
        made.form_swarm()
        yield made


def test_mounts_survive_a_restart_of_swarmd_and_return_after_a_boot(site: Site) -> None:
    (host,) = site.hosts
    for binary in (program("rclone"), plugins.fusermount()):
        host.put(f"/usr/local/bin/{binary.name}", binary.read_bytes(), 0o755)
    host.put("/etc/tmpfiles.d/fuse.conf", "c /dev/fuse 0666 - - - 10:229\n")
    host.put("/etc/systemd/system/rclone.service", UNIT)
    host.put("/srv/data/hello", "hello\n")
    host.run("systemd-tmpfiles --create fuse.conf; systemctl enable --now rclone")
    init = (host.cgroup / "init.scope/cgroup.procs").read_text().split()[0]
    with plugins.registry(f"/proc/{init}/ns/net"):
        image = f"{plugins.REGISTRY}/rclone:1"
        host.swarmctl(
            "plugin",
            "install",
            "--alias=managed",
            image,
            "data=/srv/data",
            "args=--forget-state",
            stdin="y\n",
            timeout=300,
        )
    mounts = (
        "--mount=type=volume,source=one,target=/one,volume-driver=rclone,volume-opt=remote=/srv/data",
        "--mount=type=volume,source=two,target=/two,volume-driver=managed,volume-opt=remote=/data",
    )
    host.swarmctl("service", "create", "--detach", "--name=task", *mounts, "web", "sh", "-c", SCRIPT)
    host.swarmctl(
        "run",
        "--detach",
        "--restart=always",
        "--name=alone",
        *mounts,
        "web",
        "sh",
        "-c",
        SCRIPT.replace("echo bye >", ": "),
    )

    def readers() -> list[str]:
        """Returns the ids of both containers' runs."""
        script = "cat /one/hello /two/hello && hostname && cut -d' ' -f22 /proc/1/stat"
        return eventually(
            lambda: [host.swarmctl("exec", name, "sh", "-c", script).stdout for name in ("task.1", "alone")],
            timeout=180,
            period=3.0,
        )

    before = readers()
    host.run("systemctl restart swarmd")
    eventually(
        lambda: host.swarmctl("run", "--rm", *mounts, "web", "cat", "/one/hello", "/two/hello"), timeout=180, period=3.0
    )
    assert readers() == before
    host.reboot()
    assert host.run("cat /srv/data/one /srv/data/two").stdout == "bye\nbye\n"  # the plugins stopped last
    readers()
    host.kill()
    host.boot()
    readers()
    host.swarmctl("system", "uninstall", "--force", "--volumes", timeout=300)
    assert host.run("cat /srv/data/hello; grep /var/lib/swarm /proc/mounts || true").stdout == "hello\n"
