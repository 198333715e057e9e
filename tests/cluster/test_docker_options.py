"""Docker's options isolate real containers and packets, and the `docker` command shows the warnings of the others."""

import shlex
import subprocess
from collections.abc import Callable, Iterator

import pytest
from docker import APIClient  # type: ignore[import-untyped]

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

BRIDGE = "-o com.docker.network.bridge"


class Docker:
    """The `docker` command on the only host of a lab."""

    def __init__(self, lab: TestLab) -> None:
        self.lab, self.host = lab, lab.host("m1")
        self.url = f"unix://{self.host.docker_socket}"

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        words = ["docker", "-H", self.url, *shlex.split(line)]
        return subprocess.run(words, input="text", capture_output=True, text=True, timeout=120, check=False)

    def __call__(self, line: str) -> str:
        """Both streams of a command that must succeed."""
        done = self.run(line)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return (done.stdout + done.stderr).strip()

    def pings(self, container: str, address: str, seconds: int = 1) -> bool:
        said = self.run(f"exec {container} busybox ping -c 1 -W {seconds} {address}")
        assert "1 packets transmitted" in said.stdout, said
        return said.returncode == 0

    def on_host(self, line: str) -> str:
        return self.lab.swarmctl("lab", "exec", "m1", "--", "sh", "-ec", line)


@pytest.fixture(scope="module")
def docker(provide_web_image: Callable[[TestLab], None]) -> Iterator[Docker]:
    with temporary_lab(1, 0) as lab:
        provide_web_image(lab)
        docker = Docker(lab)
        docker("pull -q web")
        yield docker


def test_containers_are_separated_and_their_ports_stay_on_loopback(docker: Docker) -> None:
    options = f"{BRIDGE}.enable_icc=false {BRIDGE}.host_binding_ipv4=127.0.0.1"
    docker(f"network create --subnet 172.28.1.0/24 --ipv6 --subnet fd28:1::/64 {options} apart")
    docker(f"run -d --name one --network apart -p 17710:80 -p {docker.host.address}:17711:80 web")
    docker("run -d --name two --network apart --cap-add NET_ADMIN web")
    assert docker.pings("two", "172.28.1.1", 20) and docker.pings("two", "fd28:1::1", 20)
    assert not docker.pings("two", "172.28.1.2") and not docker.pings("two", "fd28:1::2")

    page = eventually(lambda: docker.lab.get("m1", 17711, "/")).strip()
    assert docker.on_host("busybox wget -Y off -qO- http://127.0.0.1:17710/").strip() == page
    assert docker(f"exec two wget -qO- http://{docker.host.address}:17711/") == page
    with pytest.raises(OSError, match="refused"):
        docker.lab.get("m1", 17710, "/", timeout=20)

    docker.on_host("nft delete table bridge swarm_local")  # as a reload of the host's firewall does
    eventually(lambda: "bridge swarm_local\n" in docker.on_host("nft list tables"))
    assert not docker.pings("two", "172.28.1.2")

    docker("exec two busybox ip route add 172.28.1.2 via 172.28.1.1")
    docker("exec --privileged one busybox ip route add 172.28.1.3 via 172.28.1.1")
    assert not docker.pings("two", "172.28.1.2")


def test_an_isolated_network_does_not_reach_its_host(docker: Docker) -> None:
    options = f"{BRIDGE}.gateway_mode_ipv4=isolated {BRIDGE}.gateway_mode_ipv6=isolated"
    docker(f"network create --internal --subnet 172.28.2.0/24 --ipv6 --subnet fd28:2::/64 {options} closed")
    for name in ("three", "four"):
        docker(f"run -d --name {name} --network closed web")
    assert docker.pings("four", "172.28.2.2", 20)
    assert "172.28.2.2" in docker("exec four busybox nslookup -type=a three.")
    assert not docker.pings("four", "172.28.2.1") and not docker.pings("four", "fd28:2::1")
    assert "add --internal" in docker.run(f"network create {options} open").stderr


def test_the_gateway_priority_chooses_the_network_and_so_the_source_address(docker: Docker) -> None:
    """The container `far` stands for a neighbour of the host, and notes who calls it."""
    docker("run -d --name far --network none --cap-add NET_ADMIN web httpd -f -v -p 80 -h /www")
    pid = docker("inspect -f {{.State.Pid}} far")
    docker.on_host(
        f"ip link add far type veth peer name eth0 netns {pid}; ip addr add 172.28.9.1/24 dev far; ip link set far up;"
        f"nsenter -t {pid} -n sh -ec 'ip addr add 172.28.9.2/24 dev eth0; ip link set eth0 up;"
        "ip route add 172.28.0.0/16 via 172.28.9.1'"
    )

    def calls_from(address: str) -> None:
        eventually(lambda: docker("exec five wget -qO- http://172.28.9.2/"))
        eventually(lambda: address in docker("logs --tail 1 far"))

    docker(
        f"network create --subnet 172.28.3.0/24 --ipv6 --subnet fd28:3::/64 {BRIDGE}.enable_ip_masquerade=false plain"
    )
    docker("network create --subnet 172.28.4.0/24 --ipv6 --subnet fd28:4::/64 usual")
    docker("run -d --name five --network plain web")
    unknown = "--driver-opt com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.colour=1"
    assert "cannot be set" in docker.run(f"network connect {unknown} usual five").stderr
    calls_from("172.28.3.2")

    options = {"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.arp_ignore=2", "colour": "red"}
    with APIClient(docker.url) as client:  # older versions of `docker` lack --gw-priority
        body = {"Container": "five", "EndpointConfig": {"GwPriority": 1, "DriverOpts": options}}
        client.post(f"{client.base_url}/networks/usual/connect", json=body).raise_for_status()
    calls_from("172.28.9.1")
    assert "container five: the endpoint option 'colour' has no effect" in docker("info")
    script = "exec five sh -c 'cat /proc/sys/net/ipv4/conf/eth1/arp_ignore; busybox ip route get fd28:9::2; busybox ip route'"
    connected = docker(script)
    docker("restart -t 0 five")
    for said in (connected, docker(script)):
        assert said.startswith("2\n") and "via fd28:4::1" in said and "default via 172.28.4.1" in said
    docker("network disconnect usual five")
    assert "default via 172.28.3.1" in docker("exec five busybox ip route")


def test_paths_are_masked_and_read_only(docker: Docker) -> None:
    def output(script: str, **lists: list[str]) -> str:
        with APIClient(docker.url) as client:  # `docker` has no flags for them
            made = client.create_container("web", ["sh", "-c", f"{script}; true"], host_config=lists)
        return docker(f"start -a {made['Id']}")

    said = output(
        "cat /www/index.html; touch /www/cgi-bin/x", MaskedPaths=["/www/index.html"], ReadonlyPaths=["/www/cgi-bin"]
    )
    assert said == "touch: /www/cgi-bin/x: Read-only file system"
    mounts = output("cat /proc/mounts", MaskedPaths=[])
    assert " /proc/sys proc ro" in mounts and "/sys/firmware" not in mounts


def test_a_command_sends_only_the_streams_that_are_attached(docker: Docker) -> None:
    docker("run -d --name streams --network none web")
    with APIClient(docker.url) as client:
        command = client.exec_create("streams", ["sh", "-c", "echo out; echo error >&2"], stderr=False)
        assert client.exec_start(command) == b"out\n"


def test_modes_of_zero_and_address_ranges(docker: Docker) -> None:
    script = "busybox stat -c %a /t; grep -c ' /t .*noatime' /proc/mounts"
    assert docker(f'run --rm --tmpfs /t:mode=0,noatime web sh -c "{script}"') == "0\n1"
    addresses = "--subnet 10.88.0.0/24 --ip-range 10.88.0.64/30 --aux-address a=10.88.0.65"
    docker(f"network create -d overlay {addresses} --ipam-driver dhcp part")
    docker("secret create key -")
    said = docker("service create -d --name web --network part --secret source=key,mode=0000 web")
    assert "network part: IPAM.Driver is not supported" in said
    (task,) = docker.lab.wait_running("web", 1)
    assert docker.lab.inside(task.id, "stat", "-c", "%a", "/run/secrets/key").strip() == "0"
    assert "10.88.0.66/24" in docker.lab.inside(task.id, "ip", "addr")


def test_docker_prints_the_warnings(docker: Docker) -> None:
    docker(f"network create {BRIDGE}.name=mine named")
    said = docker(
        "create --name six --network named --cgroup-parent a --storage-opt size=1m --security-opt label=x web"
    )
    for word in ("bridge.name", "--cgroup-parent", "--storage-opt", "label=x"):
        assert word in said
    assert "BlkioWeight" in docker("update --blkio-weight 100 six")
    assert docker("update --cpus 1 six") == "six"
    assert "mode 0 means 1777" in docker("create --mount type=tmpfs,target=/t,tmpfs-mode=0 web")
    assert "MAC address has no effect" in docker("create --network ingress --mac-address 02:00:00:00:00:09 web")
    assert "external CAs" in docker.run("swarm update --external-ca protocol=cfssl,url=https://127.0.0.1").stderr
    assert "lack this isolation" in docker.run(f"network create -d overlay {BRIDGE}.enable_icc=false wide").stderr
    docker("swarm update --max-snapshots 2")
    assert "KeepOldSnapshots" in docker("info")
