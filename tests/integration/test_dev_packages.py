"""`./dev` never removes a package. The real apt simulates its installation, on a host that is made up in a directory."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests import ROOT

# As Debian 12 and Docker declare them. Our other packages conflict with nothing.
RELATIONS = {
    "busybox-static": "Conflicts: busybox\n",
    "containerd": "Depends: runc\n",
    "containerd.io": "Provides: containerd, runc\nConflicts: containerd, runc\n",
    "docker-ce": "Depends: containerd.io, docker-ce-cli\n",
    "docker.io": "Depends: containerd (>= 1), runc (>= 1)\nConflicts: docker-ce, docker-ce-cli\n",
}


def install(root: Path, present: list[str], lists: str) -> tuple[set[str], str]:
    """What apt would install for these lists of `./dev`, and the error."""

    def entries(names: list[str], more: str) -> str:
        fields = "Version: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n"
        return "".join(f"Package: {name}\n{fields}{RELATIONS.get(name, '')}{more}\n\n" for name in names)

    functions = (ROOT / "dev").read_text().partition("\ncommand=")[0].replace("/usr/sbin/policy-rc.d", f"{root}/policy")
    named = re.findall(r"[a-z][a-z\d.-]+", " ".join(re.findall(r'PACKAGES="([^"]*)"', functions)))
    files = {
        "dev": f"{functions}\ninstall_packages {lists}",
        "apt.conf": f'Dir "{root}"; Dir::State::status "{root}/dpkg/status"; APT::Get::Simulate "true";\n',
        "dpkg/status": entries(present, "Status: install ok installed"),
        "etc/apt/sources.list": f"deb [trusted=yes] file:{root}/index ./\n",
        "index/Packages": entries(sorted({*named, *RELATIONS} - {"docker-cli"}), "Filename: a.deb\nSize: 1"),
        "var/lib/apt/lists/partial/empty": "",
        "var/cache/apt/archives/partial/empty": "",
        "bin/id": "#!/bin/sh\necho 0",
        "bin/apt-get": f'#!/bin/bash\nset -o pipefail; {shutil.which("apt-get")} "$@" | tee "{root}/output$2"',
    }
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    environment = {
        "PATH": f"{root}/bin:{os.environ['PATH']}",
        "APT_CONFIG": f"{root}/apt.conf",
        "DPKG_ADMINDIR": f"{root}/dpkg",
        "TMPDIR": str(root),
    }
    done = subprocess.run([root / "dev"], env=environment, capture_output=True, text=True, timeout=120, check=False)
    steps = (root / "output-y").read_text()
    assert "Remv" not in steps
    return set(re.findall(r"^Inst (\S+)", steps, re.MULTILINE)), done.stderr if done.returncode else ""


def test_a_fresh_host_gets_the_packages_of_debian(tmp_path: Path) -> None:
    installed, error = install(tmp_path, [], "$PACKAGES $TEST_PACKAGES")
    assert not error and installed >= {"runc", "docker.io", "busybox-static"}


def test_docker_ce_stays_and_provides_runc_and_the_client(tmp_path: Path) -> None:
    installed, error = install(tmp_path, ["docker-ce", "docker-ce-cli", "containerd.io"], "$PACKAGES $TEST_PACKAGES")
    assert not error and installed & {"crun", "runc", "docker.io"} == {"crun"}


def test_the_quickstart_keeps_the_busybox_of_the_host(tmp_path: Path) -> None:
    installed, error = install(tmp_path, ["busybox"], "$PACKAGES")
    assert not error and installed & {"crun", "busybox-static"} == {"crun"}


def test_the_user_decides_about_a_conflict(tmp_path: Path) -> None:
    installed, error = install(tmp_path, ["busybox"], "$TEST_PACKAGES")
    assert not installed and "apt would remove busybox; if you agree, run: apt-get satisfy" in error
