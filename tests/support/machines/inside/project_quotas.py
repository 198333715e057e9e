"""The size limit of a team's volumes on XFS and ext4 with project quotas, in a lab of one node."""

import subprocess
import tempfile
from pathlib import Path

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

TIMEOUT = 900
FILESYSTEMS = {"xfs": "mkfs.xfs -q", "ext4": "mkfs.ext4 -q -O quota,project"}


def write(lab: TestLab, file: str, mebibytes: int) -> bool:
    command = ("/bin/dd", "if=/dev/zero", f"of=/rows/{file}", "bs=1M", f"count={mebibytes}", "conv=fsync")
    return lab.run("exec", "shop-db", *command, timeout=TIMEOUT).returncode == 0


def status(lab: TestLab) -> str:
    return lab.run("status", timeout=TIMEOUT).stdout


def check(lab: TestLab) -> None:
    def limit(size: str) -> None:
        lab.swarmctl("team", "update", "--limit-volume-size", size, "shop", timeout=TIMEOUT)

    service = ("--name=shop-db", "--mount=src=shop-rows,dst=/rows", "--stop-signal=KILL", "idle", "/bin/sleep", "1d")
    lab.swarmctl("service", "create", "--detach", *service, timeout=TIMEOUT)
    lab.wait_running("shop-db", 1, timeout=TIMEOUT)
    lab.swarmctl("exec", "shop-db", "/bin/mkdir", "/rows/old", timeout=TIMEOUT)
    assert write(lab, "old/first", 19)
    limit("20m")  # files from before the limit count
    # XFS may hold blocks beyond the end of a new file for five minutes. Until it frees them, the volume is full.
    eventually(lambda: "is nearly at the size limit" in status(lab), timeout=TIMEOUT, period=2)
    assert not write(lab, "old/second", 8)
    limit("0")
    eventually(lambda: write(lab, "old/second", 8), timeout=TIMEOUT, period=2)
    lab.swarmctl("service", "rm", "shop-db", timeout=TIMEOUT)
    eventually(lambda: lab.run("volume", "rm", "shop-rows", timeout=TIMEOUT).returncode == 0, timeout=TIMEOUT, period=2)

    limit("20m")  # a new volume has it from its first byte
    lab.swarmctl("service", "create", "--detach", *service, timeout=TIMEOUT)
    lab.wait_running("shop-db", 1, timeout=TIMEOUT)
    assert not write(lab, "big", 30)
    eventually(lambda: "is full at the size limit" in status(lab), timeout=TIMEOUT, period=2)
    lab.swarmctl("service", "rm", "shop-db", timeout=TIMEOUT)
    eventually(lambda: lab.run("volume", "rm", "shop-rows", timeout=TIMEOUT).returncode == 0, timeout=TIMEOUT, period=2)
    limit("0")


def main() -> None:
    with temporary_lab(1, 0, with_registry=False) as lab, tempfile.TemporaryDirectory() as directory:
        lab.swarmctl("swarm", "update", "--dispatcher-heartbeat", "60s", timeout=TIMEOUT)
        lab.import_busybox("idle", "sleep", "dd", "mkdir")
        lab.swarmctl("team", "create", "shop", timeout=TIMEOUT)
        volumes = lab.host("m1").state_directory / "volumes"
        volumes.mkdir(exist_ok=True)
        for name, make in FILESYSTEMS.items():
            disk = Path(directory, name)
            mounting = f"truncate -s 1G {disk} && {make} {disk} && mount -o loop,prjquota {disk} {volumes}"
            subprocess.run(mounting, shell=True, check=True)
            try:
                check(lab)
            finally:
                subprocess.run(["umount", "--lazy", volumes], check=True)
            print(f"The limit holds on {name}", flush=True)


if __name__ == "__main__":
    main()
