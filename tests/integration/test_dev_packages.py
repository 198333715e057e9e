"""`./dev` never removes a package. The real apt simulates its installation, on a host that is made up in a directory."""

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


def functions_of_dev(root: Path) -> str:
    """The script without its commands, and with its paths below `root`."""
    functions = (ROOT / "dev").read_text().partition("\ncommand=")[0]
    return re.sub(r"(/usr/sbin(?=/policy)|/var/log|/(etc|run)/systemd)", rf"{root}\1", functions)


def install(root: Path, present: list[str], lists: str) -> tuple[set[str], str]:
    """What apt would install for these lists of `./dev`, and the error."""

    def entries(names: list[str], more: str) -> str:
        fields = "Version: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n"
        return "".join(f"Package: {name}\n{fields}{RELATIONS.get(name, '')}{more}\n\n" for name in names)

    functions = functions_of_dev(root)
    named = re.findall(r"[a-z][a-z\d.-]+", " ".join(re.findall(r'PACKAGES="([^"]*)"', functions)))
    files = {
        "dev": f"{functions}\nis_in_path() {{ false; }}\ninstall_packages {lists}",
        "apt.conf": f'Dir "{root}"; Dir::State::status "{root}/dpkg/status"; APT::Get::Simulate "true";\n',
        "dpkg/status": entries(present, "Status: install ok installed"),
        "etc/apt/sources.list": f"deb [trusted=yes] file:{root}/index ./\n",
        "index/Packages": entries(sorted({*named, *RELATIONS} - {"docker-cli"}), "Filename: a.deb\nSize: 1"),
        "var/lib/apt/lists/partial/empty": "",
        "var/cache/apt/archives/partial/empty": "",
        "usr/sbin/empty": "",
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


def call(root: Path, script: str, programs: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Runs functions of `./dev` on a host that has only these shell scripts and a few tools in its PATH."""
    (root / "bin").mkdir()
    for name, text in programs.items():
        (root / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (root / "bin" / name).chmod(0o755)
    for name in ("dirname", "gzip", "awk", "grep", "cut", "xargs", "sed", "sort"):
        (root / "bin" / name).symlink_to(shutil.which(name))
    command = ["/bin/sh", "-c", f"{functions_of_dev(root)}\nPATH={root}/bin\n{script}"]
    return subprocess.run(command, env={"PATH": f"{root}/bin"}, capture_output=True, text=True, timeout=60, check=False)


def test_without_apt_the_programs_count(tmp_path: Path) -> None:
    script = "install_packages nft=nftables =netavark $GATE_PACKAGES; echo continued; install_packages ip=iproute2 curl"
    done = call(tmp_path, script, dict.fromkeys(("nft", "google-chrome", "docker", "iptables", "certutil", "curl"), ""))
    assert (done.stdout, done.returncode) == ("continued\n", 1) and done.stderr.endswith("install them yourself: ip\n")


def test_the_units_that_an_earlier_setup_left_enabled_are_named(tmp_path: Path) -> None:
    history = {
        "apt-get satisfy -y -qq --no-remove --no-install-recommends prometheus": "prometheus apparmor rsync",
        "apt-get install haproxy": "haproxy",
        "apt-get satisfy -y --no-remove -qq --no-install-recommends docker.io": "docker",  # the user enabled it again
    }
    (tmp_path / "var/log/apt").mkdir(parents=True)
    (tmp_path / "var/log/apt/history.log").write_text(
        "".join(
            f"Commandline: {line}\nInstall: {', '.join(f'{name}:amd64 (1:2.0, automatic)' for name in names.split())}\n\n"
            for line, names in history.items()
        )
    )
    wanted = tmp_path / "etc/systemd/system/multi-user.target.wants"
    wanted.mkdir(parents=True)
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    for name in ("prometheus", "apparmor", "haproxy", "docker"):
        (wanted / f"{name}.service").symlink_to("/nowhere")
    programs = {"id": "echo 1000", "dpkg-query": 'shift; printf "/lib/systemd/system/%s.service\\n" "$@"'}
    done = call(tmp_path, "name_units_left_enabled", programs)
    assert done.stderr.endswith("\n  sudo systemctl disable --now prometheus.service\n")
