"""The paths of an installation.

A *version directory* is a Python environment with `bin/python`, `bin/swarmd` and `bin/swarmctl`: `ROOT/VERSION` for a package,
and any other place for pip. The unit starts the one that `CURRENT` leads to.
"""

from pathlib import Path

ROOT = Path("/usr/lib/swarmctl")
CURRENT = ROOT / "current"
PREVIOUS = ROOT / "previous"
PACKAGED = ROOT / "package"  # dpkg's files; the commands in it run the package's version, whatever is current
INSTALL_PACKAGED = (f"{PACKAGED}/bin/swarmctl", "system", "install")  # the command that makes it current
SNAPSHOTS = Path("/var/backups/swarmctl")  # of the swarm, from before each upgrade
PACKAGED_VERSION = PACKAGED / "version"  # a file with the name of the package's version directory
UNIT = Path("/usr/lib/systemd/system/swarmd.service")
OWN_UNIT = Path("/etc/systemd/system/swarmd.service")  # earlier releases told the operator to write it
DROP_INS = Path("/etc/systemd/system/swarmd.service.d")
DEFAULTS = Path("/etc/default/swarmd")
NEEDRESTART = Path("/etc/needrestart/conf.d/swarmd.conf")
COMMAND = Path("/usr/local/bin/swarmctl")  # a link, for pip installations


def units() -> dict[str, str]:
    """The text of each systemd unit, by its name."""
    return {path.name: path.read_text("utf-8") for path in sorted(Path(__file__).parent.glob("*.service"))}
