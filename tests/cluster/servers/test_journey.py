"""The README's way from bare servers to a served page, then a reboot of each server, and an uninstall."""

from tests.support.openssh import LOG_OUT
from tests.support.servers import Host, Site, images, load, servers
from tests.support.waiting import eventually

# The example starts from Docker Hub's busybox, which the servers cannot reach.
DOCKERFILE = """FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
"""
# Each line of output names one thing. Our dependencies stay installed, as after any `apt remove`.
INVENTORY = r"""
list() { sed "s/^/$1: /"; }
processes=$(ps -e -o comm=)  # outside the pipeline, whose own processes would show up at random
echo "$processes" | grep -v '^netavark' | list process
findmnt --raw --noheadings -o TARGET | list mount
ls /sys/class/net | list interface
ip rule | list route
ip route show table all | grep -v 'fe80\|ff00' | list route
ss --no-header --listening --numeric --tcp --udp | awk '{print $1, $5}' | list port
nft --stateless list ruleset | grep -i 'swarm\|"sw' | list rule
ufw status | list ufw
find /etc /home /opt /root /run /sys/fs/cgroup /usr /var \( -iname '*swarm*' -o -name 'docker*.sock' \) -prune | list file
find /tmp /var/tmp /var/lib/containers -mindepth 1 -maxdepth 1 ! -name 'systemd-private*' | list file
"""


def inventory(host: Host) -> set[str]:
    return set(host.run(INVENTORY).stdout.splitlines())


def wait_served(site: Site) -> None:
    """Until all managers and tasks run, and each server answers with the page."""

    def served() -> bool:
        nodes = site.laptop.swarmctl("node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}").stdout.splitlines()
        others = ["Ready Reachable"] * 2 if len(site.hosts) == 3 else ["Ready"]
        assert sorted(map(str.strip, nodes)) == sorted(["Ready Leader", *others])
        assert site.laptop.swarmctl("service", "ls", "--format", "{{.Replicas}}").stdout.strip() == "3/3"
        for host in site.hosts:
            assert "Hello from my own image" in site.laptop.run(f"curl -sSf -m 30 http://{host.name}/").stdout
        return True

    eventually(served, timeout=300, period=0.5)


def test_bare_servers_serve_after_two_commands_survive_reboots_and_are_left_clean() -> None:
    with servers(["bookworm", "trixie", "bookworm"], bare=True) as site:
        laptop = site.laptop
        before = site.each(inventory)
        example = images.PROJECT / "compose-examples/first-site"
        laptop.put("site", example)
        laptop.put("site/Dockerfile", (example / "Dockerfile").read_text().replace("FROM busybox\n", DOCKERFILE))
        laptop.run("cp /bin/busybox site")

        destinations = ["--ssh root@server1", "--ssh ann@server2", "--ssh root@server3"]
        laptop.run(f"swarmctl swarm init {' '.join(destinations)}", timeout=540)
        laptop.run("swarmctl stack deploy -c site/compose.yaml site", timeout=540)
        wait_served(site)
        for host in site.hosts:  # the package brought HAProxy, and turned off Debian's service
            state = host.run("systemctl is-enabled haproxy || :; systemctl is-active haproxy", check=False)
            assert state.stdout.split() == ["disabled", "inactive"]

        for host in site.hosts:
            with load(site, [f"http://{other.address}/" for other in site.hosts if other is not host]) as requests:
                host.reboot()
                wait_served(site)
            assert requests.answered and not requests.lost, f"while {host.name} rebooted"

        laptop.run(LOG_OUT)
        kinds = {line.partition(":")[0] for line in inventory(site.hosts[0]) - before[0]}
        assert kinds >= {"process", "mount", "interface", "port", "rule", "file"}, "the inventory misses a running node"
        site.hosts[0].run("apt-get purge --yes swarmctl", timeout=540)
        second, last = site.hosts[1], site.hosts[2]
        assert "add --yes" in second.swarmctl("system", "uninstall", check=False).stderr
        second.swarmctl("system", "uninstall", "--force", timeout=540)
        assert "--force" in last.swarmctl("system", "uninstall", "--yes", check=False, timeout=540).stderr
        last.swarmctl("system", "uninstall", "--force", timeout=540)

        def clean() -> bool:
            left = [after - known for after, known in zip(site.each(inventory), before, strict=True)]
            assert not any(left), f"left behind: {left}"
            return True

        eventually(clean, timeout=60, period=1)  # ssh and systemd run processes of their own for a moment
