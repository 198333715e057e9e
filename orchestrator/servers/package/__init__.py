"""Builds the Debian package on the user's machine, without root, dpkg or a compiler.

* `interpreter`: downloads the locked Python; `./dev` uses it too
* `target`: the processor that a package is for, and what a package says about itself
* `wheels`: reads the locks of the libraries, and downloads their wheels
* `elf`: makes Python's binaries smaller
* `contents`: finds our code, Python and the libraries for a target
* `building`: arranges them as a package, with the maintainer scripts in `scripts/`
* `deb`: the file format
* `choice`: which package a host gets

Of `installation` it imports only `layout`.
"""

from orchestrator.servers.package.building import DEPENDS, build, describe
from orchestrator.servers.package.target import Package, PackageTarget

__all__ = ["DEPENDS", "Package", "PackageTarget", "build", "describe"]
