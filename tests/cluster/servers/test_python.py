"""The Python that the package carries, on servers that have none of their own."""

from collections.abc import Iterator

import pytest

from orchestrator.servers.installation.layout import CURRENT, PACKAGED
from orchestrator.servers.package import interpreter
from tests.support.servers import Site, images, servers, workstations
from tests.support.servers.site import WEB
from tests.support.waiting import eventually

PYTHON = f"{CURRENT}/bin/python"
CLIENT = ".local/bin/swarmctl"
IMPORT_ALL = """
import importlib, pathlib, sysconfig
top = pathlib.Path(sysconfig.get_path("purelib"))
ours = [path.relative_to(top) for name in ("swarm", "orchestrator", "agent") for path in (top / name).rglob("*.py")]
names = [".".join(path.with_suffix("").parts).removesuffix(".__init__") for path in ours if path.stem != "__main__"]
names += ["cronsim", "pyrage", "pyroute2", "re2"]  # these are imported late
names += [path.name.partition(".")[0] for path in (top.parent / "lib-dynload").iterdir()]
print(len([importlib.import_module(name) for name in names]))
"""
SERVE_WITH_OWN_CA = """
openssl req -x509 -newkey rsa:2048 -nodes -keyout own.key -out own.crt -subj /CN=localhost -days 1
systemd-run --working-directory=/root openssl s_server -www -accept 127.0.0.1:4433 -key own.key -cert own.crt
"""
CALL = """
import urllib.request
from swarm.host.tls import client_context
urllib.request.urlopen("https://localhost:4433/", context=client_context(), timeout=30)
"""


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    """A swarm that a user without root has set up from a clone, on a Debian 12 that has only Python 3.11."""
    with servers(["bookworm", "trixie"], image=images.without_python, firewall=None) as made:
        laptop = made.laptop
        laptop.run("rm -r /opt/python /opt/client /usr/local/bin/swarmctl", user="root")
        workstations.clone(laptop)
        workstations.as_ann(laptop, "swarmctl/dev client; rm -rf swarmctl")
        laptop.run(f"{CLIENT} swarm init --ssh root@server1 --ssh ann@server2", timeout=900)
        yield made


def test_three_replicas_serve(site: Site) -> None:
    site.hosts[0].run(WEB)
    assert "converged" in site.laptop.run(f"{CLIENT} service create --replicas 3 web 2>&1", timeout=300).stdout
    site.laptop.run(f"{CLIENT} service update --publish-add 8080:80 web", timeout=300)
    for host in site.hosts:
        curl = "curl --fail-early -fsS -m 5 -H 'Connection: close'" + f" http://{host.address}:8080/" * 9
        eventually(lambda curl=curl: len(set(site.laptop.run(curl).stdout.split())) == 3, timeout=120, period=0.5)
        assert host.run("find /usr/bin /usr/local/bin -name 'python*'").stdout == ""


def test_every_module_loads_and_none_comes_from_the_user(site: Site) -> None:
    for host in site.hosts:
        host.put(f".local/{interpreter.LIBRARY}/site-packages/grpc.py", "raise SystemExit('not ours')")
        assert int(host.run(f"{PYTHON} -", stdin=IMPORT_ALL, timeout=600).stdout) > 1000


def test_it_trusts_the_certificates_of_the_host(site: Site) -> None:
    host = site.hosts[0]
    host.run(SERVE_WITH_OWN_CA)
    eventually(
        lambda: "CERTIFICATE_VERIFY_FAILED" in host.run(f"{PYTHON} -", stdin=CALL, check=False).stderr, timeout=60
    )
    host.run("cp own.crt /usr/local/share/ca-certificates; update-ca-certificates")
    host.run(f"{PYTHON} -", stdin=CALL)


def test_the_package_names_the_licences_of_what_it_carries(site: Site) -> None:
    host = site.hosts[0]
    named = host.run("cat /usr/share/doc/swarmctl/copyright").stdout
    for archive in interpreter.archives(images.target().machine):
        assert f"{archive.name} {archive.version}: {archive.license}" in named
        assert host.run(f"cat {PACKAGED}/licenses/{archive.name}/*").stdout


def test_a_server_builds_the_same_package_offline(site: Site) -> None:
    host = site.hosts[1]
    host.run("rm -r /srv/conda-forge /srv/wheels")
    built = host.run(f"{PYTHON} -m orchestrator.servers.package", timeout=600).stdout.strip()
    sums = host.run(f"dpkg-deb --info {built} md5sums").stdout.splitlines()
    assert set(sums) ^ set(host.run("dpkg-query --control-show swarmctl md5sums").stdout.splitlines()) == set()
