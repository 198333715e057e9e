"""The arm64 package runs containers on an emulated arm64 machine, with Debian 12's kernel and programs.

Emulating another processor is slow. So this machine unpacks the packages and compiles the byte code, and the emulated one
runs a single script in place of systemd. Installing with apt is tested on amd64 only.
"""

import sys
from pathlib import Path

from orchestrator.servers import package
from orchestrator.servers.installation import layout
from orchestrator.servers.package import interpreter
from tests.support.servers import images
from tests.support.servers.host import execute

PACKAGES = (
    "base-files base-passwd dash coreutils util-linux mount grep sed tar libc-bin kmod netbase busybox-static "
    f"{' '.join(interpreter.HOST_PACKAGES)}"
    " libstdc++6 crun conmon buildah nftables iproute2 tini procps rsync linux-image-cloud-arm64"
)

# The initrd only loads the drivers of the disk.
SYSTEM = r"""
mmdebstrap --quiet --mode=root --variant=extract --architectures=arm64 --include="$1" --aptopt='Acquire::Retries "3"' \
    bookworm . "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bookworm main"
for name in passwd group; do cp usr/share/base-passwd/$name.master etc/$name; done
kernel=$(ls lib/modules)
depmod --basedir . $kernel
mv boot/vmlinuz-$kernel boot/vmlinuz
drivers=$(modprobe --dirname "$PWD" --set-version $kernel --show-depends --all virtio_mmio virtio_blk crc32c_generic ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }')
mkdir -p ../initrd/dev ../initrd/root
cp bin/busybox $drivers ../initrd
cat >../initrd/init <<EOF
#!/busybox sh
$(for driver in $drivers; do echo /busybox insmod /${driver##*/}; done)
/busybox mount -t devtmpfs dev /dev
/busybox mount -t ext4 /dev/vda /root
exec /busybox switch_root /root /bin/sh -ex /init
EOF
chmod +x ../initrd/init
(cd ../initrd && find . | busybox cpio -o -H newc) >boot/initrd.img
"""

# Byte code does not depend on the processor.
DISK = f"""
cd "$1" && mkdir root
dpkg-deb --extract "$2" ours
mv init ours
{sys.executable} -m compileall -q -x '/pygments/lexers/[a-z]' ours{layout.PACKAGED}/lib
version=$(cat ours{layout.PACKAGED_VERSION})
mv ours{layout.PACKAGED} ours{layout.ROOT}/$version
ln -s $version ours{layout.CURRENT}
mount -t overlay -o "ro,lowerdir=ours:$3" overlay root
mkfs.ext4 -q -d root disk.img 8G
"""

INIT = """
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8
trap 'busybox poweroff -f' EXIT
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
mkdir /dev/shm
echo 127.0.0.1 localhost arm >/etc/hosts
touch /etc/resolv.conf
ldconfig
ln -s busybox /bin/find
ip link set lo up
ip link add eth0 up type bridge
ip address add 192.168.77.101/24 dev eth0
swarmd &
until [ -S /run/swarm/swarmd.sock ]; do kill -0 $!; sleep 2; done
swarmctl swarm init --advertise-addr eth0 --dispatcher-heartbeat 60s --no-encrypted
tar -c bin/busybox | swarmctl image import --quiet - busybox
swarmctl run --rm --memory 64m busybox /bin/busybox sh -c \\
    'echo container: $(uname -m) $(cat /sys/fs/cgroup/memory.max) $(grep Seccomp: /proc/self/status)'
swarmctl service create --quiet --name web --publish 8080:80 busybox /bin/busybox sh -c \\
    'echo page: $(uname -m) >/index.html; exec httpd -f'
for _ in $(seq 60); do ! timeout 20 busybox wget -q -O - http://192.168.77.101:8080/ || break; sleep 2; done
"""


def test_a_container_runs_and_a_service_serves_its_page(tmp_path: Path) -> None:
    system = images.layer("bookworm-arm64", SYSTEM, PACKAGES)
    ours = package.build(package.PackageTarget("arm64"))
    (tmp_path / "init").write_text(INIT)
    make_disk = [*images.ISOLATED, "sh", "-ec", DISK, "sh", str(tmp_path), str(ours), str(system)]
    execute(make_disk, "making the disk", timeout=images.BUILD_TIMEOUT)
    console = tmp_path / "console.log"
    qemu = [
        "qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a57", "-smp", "1", "-m", "1024", "-no-reboot",
        "-icount", "shift=0",  # its clock counts instructions, so its timeouts hold however busy this machine is
        "-nic", "none", "-display", "none", "-monitor", "none", "-serial", f"file:{console}",
        "-kernel", f"{system}/boot/vmlinuz", "-initrd", f"{system}/boot/initrd.img",
        "-append", "console=ttyAMA0 quiet panic=-1 mitigations=off apparmor=0 hostname=arm",
        "-drive", f"id=disk,file={tmp_path}/disk.img,if=none,format=raw,cache=unsafe",
        "-device", "virtio-blk-device,drive=disk",
    ]  # fmt: skip
    execute(qemu, "the arm64 machine", timeout=3600)
    said = console.read_text(errors="replace")
    assert f"container: aarch64 {64 << 20} Seccomp: 2" in said, said
    assert "page: aarch64" in said, said
    assert "Traceback" not in said, said
