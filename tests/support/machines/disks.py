"""The disk images of the emulated machines: the layers of tests/support/servers, with Debian's kernel.

Everything is installed in a chroot, at this machine's speed.
`python -m tests.support.machines.disks` builds them ahead of the tests.
"""

import hashlib
from pathlib import Path

from tests.support.servers import images

KERNEL = """
echo "deb http://deb.debian.org/debian $SUITE main" >/etc/apt/sources.list
apt-get -qq update
apt-get -qq install --no-install-recommends linux-image-cloud-amd64 udev apparmor ifupdown zstd
echo update_initramfs=no >/etc/initramfs-tools/update-initramfs.conf  # machines boot from a copy
"""

# For measurements beside Docker, for a second view of WireGuard's devices, for project quotas, and for stacked disks.
TOOLS = """
apt-get -qq install --no-install-recommends docker.io iperf3 wireguard-tools xfsprogs e2fsprogs \
    lvm2 thin-provisioning-tools mdadm cryptsetup-bin fdisk
systemctl disable docker docker.socket containerd
"""

# eth0 leads to QEMU's own network, and eth1 to the other machines. The kernel's command line has the address of eth1.
SETTINGS = """
mkdir -p etc/network etc/ssl/certs
mkdir -m 700 root root/.ssh
ssh-keygen -q -t ed25519 -N '' -f root/.ssh/id_ed25519
cp root/.ssh/id_ed25519.pub root/.ssh/authorized_keys
cat >etc/network/interfaces <<'EOF'
auto lo eth0 eth1
iface lo inet loopback
iface eth0 inet static
  address 10.0.2.15/24
  gateway 10.0.2.2
iface eth1 inet manual
  up ip link set eth1 up
  up ip address add 192.168.77.$(sed "s/.*machine=//; s/ .*//" /proc/cmdline)/24 dev eth1
EOF
echo nameserver 10.0.2.3 >etc/resolv.conf
echo 127.0.0.1 localhost machine1 machine2 >etc/hosts
echo /dev/vda / ext4 defaults 0 0 >etc/fstab
touch etc/hostname etc/machine-id etc/pip.conf
# What this machine needs to reach PyPI, the emulated ones need as well.
cp /etc/ssl/certs/ca-certificates.crt etc/ssl/certs
[ ! -e /etc/pip.conf ] || cp /etc/pip.conf etc
"""

# A Debian as small as Docker's image, with a clone after `./dev setup`. The test brings the clone's current files.
CONTAINER = r"""
mkdir srv
export clone=root/project
mmdebstrap --quiet --mode=root --variant=minbase --include=ca-certificates --dpkgopt=force-unsafe-io \
    --customize-hook='git clone -q --no-local "$PROJECT" "$1/$clone"' \
    --customize-hook='cd "$PROJECT" && git ls-files -z | tar -c --null -T - | tar -x --no-same-owner -C "$1/$clone"' \
    --customize-hook='cp --parents -t "$1" /etc/ssl/certs/ca-certificates.crt $(find /etc -maxdepth 1 -name pip.conf)' \
    --customize-hook='env -i PATH=/usr/sbin:/usr/bin chroot "$1" "/$clone/dev" setup' \
    bookworm srv/container \
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bookworm main"
cd "srv/container/$clone"
git ls-files -z --cached --others --exclude-standard | xargs -0 rm -f
"""
SETUP_FILES = (
    "dev",
    ".python-version",
    "pyproject.toml",
    "tests/*.lock",
    "orchestrator/servers/package/*.lock",
    "orchestrator/servers/package/interpreter.py",
)

FLATTEN = """
mkdir ../root
mount -t overlay -o "ro,lowerdir=$1" overlay ../root
mkfs.ext4 -q -d ../root disk.img 16G
cp ../root/boot/vmlinuz-* vmlinuz
cp ../root/boot/initrd.img-* initrd.img
"""


def private_key() -> Path:
    return _settings() / "root/.ssh/id_ed25519"


def fresh() -> Path:
    """A directory with disk.img, vmlinuz and initrd.img of a Debian 12 that has nothing of ours."""
    return _disk("bookworm-disk", _with_kernel("bookworm", images.bare("bookworm")))


def installed(suite: str) -> Path:
    """The same for a Debian with the package of this checkout."""
    image = images.with_package(suite, _with_kernel(suite, images.prepared(suite)))
    return _disk(f"{suite}-disk-installed", image)


def for_labs(suite: str = "bookworm") -> Path:
    """The same for a Debian with the package of this checkout and `TOOLS`."""
    return _disk(f"{suite}-labs-disk-installed", images.with_package(suite, _with_tools(suite)))


def for_container() -> Path:
    """The same for a Debian 12 with `TOOLS`, and with the files of `CONTAINER` in /srv/container."""
    setup = [file.read_text() for pattern in SETUP_FILES for file in sorted(images.PROJECT.glob(pattern))]
    container = images.layer("container", CONTAINER, hashlib.sha256(repr(setup).encode()).hexdigest())
    return _disk("container-disk", [container, *_with_tools("bookworm")])


def _with_tools(suite: str) -> list[Path]:
    return images.on_top(f"{suite}-tools", _with_kernel(suite, images.prepared(suite)), TOOLS)


def _with_kernel(suite: str, image: list[Path]) -> list[Path]:
    return images.on_top(f"{suite}-kernel", image, f"SUITE={suite}{KERNEL}")


def _settings() -> Path:
    return images.layer("machine-settings", SETTINGS)


def _disk(name: str, image: list[Path]) -> Path:
    return images.layer(name, FLATTEN, ":".join(map(str, [_settings(), *image])))


if __name__ == "__main__":
    fresh()
    for_container()
    for release in images.PYTHONS:
        for_labs(release)
        installed(release)
