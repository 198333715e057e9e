"""A site: servers and a laptop on one network, which has no route to anywhere else.

One process holds the site's namespaces and exits when its standard input closes, so also if the tests are killed. All
processes, mounts and links of the site vanish with it, and so does the site's disk, which is a deleted file.
"""

import contextlib
import subprocess
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from orchestrator.servers.package.contents import SITE_PACKAGES
from tests.support import daemon_logs
from tests.support.servers import images, stand_ins
from tests.support.servers.host import BOOT_TIMEOUT, DISK, Host, descendant
from tests.support.waiting import eventually

HOLD = """
unshare --mount --net --pid --fork --mount-proc tini -- sh -ec '
    disk=$(mktemp -p "$1") && exec 3<>"$disk" && rm "$disk"
    truncate --size 64G /proc/self/fd/3
    mkfs.ext4 -q -O ^has_journal -E nodiscard /proc/self/fd/3
    mount --no-canonicalize -o loop,nobarrier,noinit_itable /proc/self/fd/3 "$1"
    ip link add lan up type bridge
    echo ready
    exec cat' sh "$1"
[ ! -e "$2" ] || find "$2" -depth -type d -delete
"""

NFTABLES = """flush ruleset
table inet filter {
    chain input {
        type filter hook input priority filter; policy drop;
        ct state established,related accept
        iif lo accept
        tcp dport 22 accept
        icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
    }
    chain forward {
        type filter hook forward priority filter; policy drop;
    }
}
"""

# The image `web`: port 80 answers with the container's host name.
WEB = """
mkdir -p web/bin web/www web/tmp && cp /bin/busybox web/bin
for name in $(busybox --list); do [ -e web/bin/$name ] || ln -s busybox web/bin/$name; done
printf '#!/bin/sh\\ntrap exit TERM\\nhostname >/www/index.html\\nhttpd -f -h /www &\\nwait\\n' >web/bin/serve
chmod +x web/bin/serve
tar -c -C web . | swarmctl image import --quiet --change 'CMD ["/bin/serve"]' - web
rm -r web
for node in $(swarmctl node ls -q); do swarmctl image pull --quiet --node $node web; done
"""


@dataclass(frozen=True)
class Site:
    hosts: list[Host]
    laptop: Host

    def each(self, work: Callable[[Host], object], hosts: Sequence[Host] | None = None) -> list:
        """The results of `work` on all servers, or on `hosts`, in parallel."""
        with ThreadPoolExecutor(len(self.hosts) + 1) as pool:
            return list(pool.map(work, self.hosts if hosts is None else hosts))

    def journals(self) -> dict[str, str]:
        return {f"journal of {host.name}": host.journal() for host in self.hosts}

    def form_swarm(self, managers: int = 1) -> None:
        """Makes a plain swarm of the installed servers, the managers first, and imports the image `web`."""
        first, *others = self.hosts
        offered = first.swarmctl("swarm", "init", "--help").stdout  # a release may lack a flag
        firewall = "--firewall" in offered
        flags = ["--firewall", *(f"--allow-from={host.address}" for host in others)] if firewall else []
        flags += ["--no-encrypted"] if "--no-encrypted" in offered else []
        first.swarmctl("swarm", "init", "--advertise-addr", first.address, *flags)
        for number, host in enumerate(others, 1):
            role = "manager" if number < managers else "worker"
            token = first.swarmctl("swarm", "join-token", "--quiet", role).stdout.strip()
            host.swarmctl("swarm", "join", "--advertise-addr", host.address, "--token", token, f"{first.address}:2377")
        if firewall and others:
            first.swarmctl("swarm", "update", *(f"--allow-from-rm={host.address}" for host in others))
        self.wait_ready()
        first.run(WEB)

    def wait_ready(self) -> None:
        """Until the first server, a manager, sees all servers as ready nodes."""

        def ready() -> bool:
            states = self.hosts[0].swarmctl("node", "ls", "--format", "{{.Status}}").stdout.split()
            assert states == ["Ready"] * len(self.hosts)
            return True

        eventually(ready, timeout=BOOT_TIMEOUT, period=0.5)

    def check_https(self, host: Host, domain: str, timeout: float = 120) -> None:
        """Waits until the server's proxy serves the domain to the laptop, which has the internal CA in `routes.pem`."""
        curl = f"curl -fsS -m 20 --cacert routes.pem --resolve {domain}:443:{host.address} https://{domain}/"
        eventually(lambda: self.laptop.run(curl).stdout, timeout=timeout, period=0.5)


@contextlib.contextmanager
def servers(
    suites: Sequence[str],
    *,
    installed=False,
    bare=False,
    released=False,
    image: Callable[[str], list[Path]] | None = None,
    firewall: str | None = "ufw",
) -> Iterator[Site]:
    """Boots a server for each of `suites` ("bookworm", "trixie"), and a laptop with the client.

    The servers have the programs that our package depends on, unless they are `bare`. With `installed`, they have the
    package too; with `released`, the last release, installed with pip in /opt/swarmctl.
    A suite may also name one of `stand_ins.IMAGES`, which comes as it is. `image` replaces all these images.
    `firewall` is "ufw", "firewalld", "nftables" or None; it lets only ssh in.
    """
    debian = (
        images.bare if bare else images.released if released else images.installed if installed else images.prepared
    )
    image = image or (lambda suite: stand_ins.IMAGES[suite]() if suite in stand_ins.IMAGES else debian(suite))
    roots = list(map(image, suites))
    roots.append(images.laptop())
    with _namespaces() as (in_site, cgroup):
        hosts = [Host(f"server{n}", 10 + n, suite, in_site, cgroup) for n, suite in enumerate(suites, 1)]
        site = Site(hosts, Host("laptop", 2, "bookworm", in_site, cgroup, user="ann"))
        everyone = [*hosts, site.laptop]
        names = "127.0.0.1 localhost\n" + "".join(f"{host.address} {host.name}\n" for host in everyone)

        def start(host: Host) -> None:
            host.make_disk(list(dict.fromkeys(roots[everyone.index(host)] + images.wheels())))
            host.boot()
            host.put("/etc/hosts", names, user="root")
            if host is site.laptop:
                _install_client(host)
                return
            enable_firewall(host, firewall)
            if installed or released:
                eventually(lambda: host.swarmctl("ps"), timeout=BOOT_TIMEOUT)

        try:
            site.each(start, everyone)
            _exchange_keys(site)
            with daemon_logs.watching(lambda: {host.name: host.daemon_log() for host in hosts}):
                yield site
        except Exception as error:
            for title, lines in site.journals().items():
                error.add_note(f"\n{title}:\n{lines}")
            raise
        finally:
            site.each(Host.kill, everyone)


@contextlib.contextmanager
def _namespaces() -> Iterator[tuple[list[str], Path]]:
    """Yields the start of a command that enters the site's namespaces, and the site's cgroup."""
    mounts = map(str.split, Path("/proc/mounts").read_text().splitlines())
    cgroup = next(Path(fields[1]) for fields in mounts if fields[2] == "cgroup2") / f"servers-{uuid.uuid4().hex[:8]}"
    DISK.mkdir(exist_ok=True)
    with subprocess.Popen(
        ["sh", "-c", HOLD, "sh", DISK, cgroup], stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    ) as holder:
        assert holder.stdout and holder.stdout.readline() == b"ready\n", "the site's namespaces cannot be made"
        yield ["nsenter", f"--target={descendant(holder.pid, 2)}", "--mount", "--net", "--pid"], cgroup
    assert not cgroup.exists()


def enable_firewall(host: Host, firewall: str | None) -> None:
    if firewall == "ufw":
        host.run("ufw allow 22/tcp; ufw --force enable")
    elif firewall == "firewalld":
        host.install("firewalld")
        host.run("systemctl enable --now firewalld; firewall-cmd --state")
    elif firewall == "nftables":
        host.install("nftables")
        host.put("/etc/nftables.conf", NFTABLES)
        host.run("systemctl enable --now nftables")
    else:
        assert firewall is None, f"unknown firewall {firewall}"


def _install_client(laptop: Host) -> None:
    """Puts this checkout into /opt/client, where pip would put it. Building a wheel would take longer than a boot."""
    packages = f"/opt/client/{SITE_PACKAGES}"
    for source in ("proto/swarm", "orchestrator", "agent"):
        laptop.put(f"{packages}/{Path(source).name}", images.PROJECT / source, user="root")
    script = "#!/opt/client/bin/python\nfrom orchestrator.swarmctl import main\nmain()\n"
    laptop.put("/usr/local/bin/swarmctl", script, 0o755, user="root")
    compile_ = f"/opt/client/bin/python -m compileall -q {packages}/swarm {packages}/orchestrator"
    laptop.run(f"rm /etc/sudoers.d/ann; {compile_}", user="root")


def _exchange_keys(site: Site) -> None:
    key = site.laptop.run(
        "mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub"
    ).stdout
    known = ""
    for host in site.hosts:
        for user in ("root", "ann"):
            host.put(".ssh/authorized_keys", key, user=user)
        known += f"{host.name},{host.address} {host.run('cat /etc/ssh/ssh_host_ed25519_key.pub').stdout}"
    site.laptop.put(".ssh/known_hosts", known)
