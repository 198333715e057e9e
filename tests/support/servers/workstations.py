"""Images of the machines on which newcomers run `./dev`. They can install all that it needs without the internet."""

import shlex
import subprocess
from pathlib import Path

from orchestrator.servers.package.wheels import SOURCE_ONLY, fetch, pins
from tests import GIT, ROOT
from tests.support import locks
from tests.support.servers import images, stand_ins
from tests.support.servers.host import Host

TIMEOUT = 3000.0  # seconds for a command of the README

# What `./dev quickstart` and `./dev test --quick` install beyond the dependencies of our package.
DOWNLOAD = r"""
echo "deb http://deb.debian.org/debian $SUITE main" >/etc/apt/sources.list.d/debian.list
apt-get -qq update
apt-get -qq install --no-install-recommends git iptables
apt-get -qq install --download-only --no-install-recommends apt-utils docker-registry prometheus apparmor $MORE
apt-get -qq install --no-install-recommends apt-utils systemd-resolved
mv /var/cache/apt/archives/*.deb /srv/packages
cd /srv/packages
for name in *%3a*; do [ ! -e "$name" ] || mv "$name" "${name%%%3a*}${name#*%3a}"; done
apt-ftparchive packages . >Packages
rm /etc/apt/sources.list.d/debian.list
apt-get -qq update
echo "$MIRROR" >>/etc/environment
echo "Defaults env_file=/etc/environment" >/etc/sudoers.d/mirror
chmod 750 /home/ann  # as on Ubuntu
"""
# The image of each system and its Debian release.
SYSTEMS = {
    "bookworm": (lambda: images.bare("bookworm"), "bookworm"),
    "trixie": (lambda: images.bare("trixie"), "trixie"),
    "noble": (stand_ins.noble, "trixie"),
    "resolute": (stand_ins.resolute, "sid"),
}


def workstation(system: str) -> list[Path]:
    """One of SYSTEMS with Git and systemd-resolved."""
    base, suite = SYSTEMS[system]
    settings = f"SUITE={suite} MORE='{images.DEPENDENCIES}' MIRROR={images.MIRROR}"
    return [_tools(), *images.on_top(f"{system}-workstation", base(), f"{settings}{DOWNLOAD}")]


def clone(machine: Host) -> None:
    """Gives ann a clone of this checkout in `swarmctl`, with its uncommitted changes."""
    machine.run("rm /srv/wheels/pysyncobj-*.whl", user="root")  # we built it; PyPI and the lock have only its source
    bundle = subprocess.check_output([*GIT, "bundle", "create", "--quiet", "-", "HEAD"], cwd=ROOT)
    machine.put("bundle", bundle, user="ann")
    as_ann(machine, "git clone --quiet --no-checkout bundle swarmctl; rm bundle; git -C swarmctl reset --quiet")
    pack = f"{shlex.join(GIT)} ls-files -zco --exclude-standard | tar -c --null --ignore-failed-read --files-from -"
    machine.run("tar -x -C swarmctl", stdin=subprocess.check_output(pack, shell=True, cwd=ROOT), user="ann")


def as_ann(machine: Host, script: str) -> str:
    """All that the script prints. It has the PATH of a user, which lacks sbin."""
    return machine.run(f"PATH=/usr/local/bin:/usr/bin:/bin; exec 2>&1; {script}", user="ann", timeout=TIMEOUT).stdout


def _tools() -> Path:
    """A layer that adds the tools for builds and tests to /srv/wheels."""
    target = images.target()
    wanted = {pin.name: pin for lock in (locks.BUILD, locks.TOOLS) for pin in pins(lock, target)}
    wheels = fetch([pin for name, pin in wanted.items() if name not in SOURCE_ONLY], target)
    return images.layer("tools", 'mkdir -p srv/wheels; cp "$1"/*.whl srv/wheels', str(wheels))
