"""The images that compose-examples start from. They are made of Debian's packages, and cached like those of servers."""

import re
from pathlib import Path

from tests.support.servers import images

EXAMPLES = images.PROJECT / "compose-examples"
DEBIAN = "debian:12-slim"
ON_DEBIAN = (EXAMPLES / "postgres-ha/Dockerfile", EXAMPLES / "production/app/Dockerfile")
SUITES = {DEBIAN: "bookworm", "debian:13-slim": "trixie"}

# Runs the script $1 in a minimal Debian $2. The archive lacks the package sources, and large files that no test needs.
_DEBIAN = r"""
export STEPS="$1"
mmdebstrap --quiet --mode=root --variant=minbase --aptopt='Acquire::Retries "3"' --dpkgopt=force-unsafe-io \
    --customize-hook='chroot "$1" env -u TMPDIR -u APT_CONFIG sh -ec "$STEPS"' "$2" ../root \
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $2 main"
(cd ../root && rm -rf etc/apt/sources.list etc/apt/sources.list.d/* dev/* usr/share/doc usr/share/man usr/share/locale \
    usr/share/i18n usr/share/perl usr/lib/*/perl usr/lib/*/libperl* usr/lib/*/gconv usr/lib/*/libLLVM* usr/lib/*/libz3* \
    usr/lib/postgresql/*/lib/bitcode usr/lib/postgresql/*/lib/llvmjit* usr/share/zoneinfo/right \
    usr/lib/python3/dist-packages/django/contrib/*/locale)
[ ! -d ../root/etc/postgresql-common ] || chroot ../root install -d -o postgres -g postgres /run/postgresql  # /run is emptied
tar -cf base.tar --numeric-owner -C ../root .
"""


def base_image() -> Path:
    """The root filesystem of the image `examples`, as an archive."""
    recipe = [path.read_text() for path in sorted((EXAMPLES / "base").iterdir())]
    return images.layer("examples", '"$PROJECT/compose-examples/base/make" >base.tar', *recipe) / "base.tar"


def debian_image(*dockerfiles: str) -> Path:
    """A stand-in for the Debian on which these Dockerfiles build. Their steps have run once, so their builds need no network.

    The default is `DEBIAN`, with those of `ON_DEBIAN`."""
    text = "".join(dockerfiles or (path.read_text() for path in ON_DEBIAN)).replace("\\\n", "")
    (base,) = set(re.findall(r"^FROM (.*)", text, re.MULTILINE))
    steps = [f"({step})" for step in re.findall(r"^RUN (.*)", text, re.MULTILINE)]
    return images.layer("debian", _DEBIAN, "\n".join(steps), SUITES[base]) / "base.tar"
