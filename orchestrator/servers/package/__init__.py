"""Builds the Debian package on the user's machine, without root, dpkg or a compiler.

* `target`: the kind of host that a package is for, and what a package says about itself
* `wheels`: reads the locks, and downloads their wheels
* `contents`: finds our code and its Python dependencies for a target
* `building`: arranges them as a package, with the maintainer scripts in `scripts/`
* `deb`: the file format
* `choice`: which package a host gets

Of `installation` it imports only `layout`.
"""

from orchestrator.servers.package.building import DEPENDS, build, describe
from orchestrator.servers.package.target import Package, PackageTarget

__all__ = ["DEPENDS", "Package", "PackageTarget", "build", "describe"]
