"""Debian images that stand in for Ubuntu's releases: they have its name, and the programs that set it apart.

They have neither Ubuntu's own builds nor its kernel, so they say nothing about its AppArmor.
"""

from pathlib import Path

from tests.support.servers import images

NAME = r"""
printf 'PRETTY_NAME="Ubuntu %s LTS"\nID=ubuntu\nID_LIKE=debian\nVERSION_ID="%s"\n' $RELEASE $RELEASE >/usr/lib/os-release
"""

# Like Docker CE's package, this containerd.io brings its own runc and conflicts with the system's.
NOBLE = r"""
wrap() {
    mkdir "$2/DEBIAN"
    printf "Package: $1\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: stand-in\n$3" >"$2/DEBIAN/control"
    dpkg-deb -Znone --build "$2" /tmp/wrapped.deb
    dpkg --install /tmp/wrapped.deb
    rm /tmp/wrapped.deb
}
install -D "$(command -v runc)" /srv/containerd/usr/bin/runc
wrap containerd.io /srv/containerd 'Provides: runc\nConflicts: runc\nReplaces: runc\n'
echo 'deb http://deb.debian.org/debian trixie main' >/etc/apt/sources.list.d/debian.list
apt-get -qq update
apt-get -qq install --no-install-recommends needrestart systemd-resolved
rm /etc/apt/sources.list.d/debian.list
apt-get -qq update
echo '$nrconf{restart} = "a";' >/etc/needrestart/conf.d/unattended.conf
"""

# The index of sid expires within a week. If this machine's apt accepts a mirror that lags, so does the image's.
SID = """
mmdebstrap() { command mmdebstrap --aptopt="Acquire::Check-Valid-Until $expires" "$@"; }
expires=true
eval "$(apt-config shell expires Acquire::Check-Valid-Until/b)"
"""

RESOLUTE = """
ln -sf sudo-rs /usr/bin/sudo
for program in /usr/lib/cargo/bin/coreutils/*; do
    [ ! -e "/usr/bin/${program##*/}" ] || ln -sf "$program" /usr/bin
done
"""

# The older `env` forks instead of executing its command, so systemd would not become process 1.
OLDER_COREUTILS = """
echo 'deb http://deb.debian.org/debian trixie main' >/etc/apt/sources.list.d/debian.list
apt-get -qq update
cd /tmp
apt-get -qq download rust-coreutils/trixie
dpkg --extract rust-coreutils_*.deb older
cp --remove-destination /usr/bin/coreutils /usr/bin/env
mv older/usr/bin/coreutils /usr/bin/coreutils
rm -r older rust-coreutils_*.deb /etc/apt/sources.list.d/debian.list
apt-get -qq update
"""


def jammy() -> list[Path]:
    """Ubuntu 22.04. It is refused by its name, so it has nothing else."""
    return images.on_top("jammy", images.bare("bookworm"), f"RELEASE=22.04{NAME}")


def noble() -> list[Path]:
    """Ubuntu 24.04 with Docker CE's runc: Debian 13 with needrestart and systemd-resolved."""
    return images.on_top("noble", images.prepared("trixie"), f"RELEASE=24.04{NOBLE}{NAME}")


def resolute() -> list[Path]:
    """Ubuntu 26.04, without our dependencies: Debian sid of the day of the build, with sudo-rs and Rust's coreutils."""
    system = f"{images.SYSTEM} mount passwd sudo-rs rust-coreutils"
    settings = f"SUITE=sid SYSTEM='{system}' MORE='{images.DEPENDENCIES}'"
    sid = images.layer("sid-bare", f"{settings}{SID}{images.BARE}")
    return images.on_top("resolute", [sid], f"RELEASE=26.04{RESOLUTE}{NAME}")


def resolute_older() -> list[Path]:
    """The same with Rust's coreutils from Debian 13. Ubuntu's version lies between these and those of sid."""
    return images.on_top("resolute-older", resolute(), OLDER_COREUTILS)


IMAGES = {"jammy": jammy, "noble": noble, "resolute": resolute, "resolute-older": resolute_older}
