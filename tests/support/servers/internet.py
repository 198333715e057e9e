"""A stand-in for the internet, beyond a router: a name server, Docker Hub, a web site and an HTTP proxy."""

from collections.abc import Mapping
from pathlib import Path

from tests.support.servers.host import Host
from tests.support.waiting import eventually

NAME_SERVER = "10.0.2.3"  # as in VirtualBox, where a swarm's first network would hide it
SITE = "http://site.test/"
GREETING = "hello from outside"
_SERVICES = Path(__file__).with_name("internet_services.py")

# The router masquerades, so it needs no route to a lab.
ROUTER = f"""
ip netns add world
ip link add wan type veth peer name eth0 netns world
ip address add 203.0.113.1/24 dev wan
ip link set wan up
ip route add {NAME_SERVER} via 203.0.113.10
ip -n world -batch - <<END
address add 203.0.113.10/24 dev eth0
address add {NAME_SERVER}/32 dev eth0
link set lo up
link set eth0 up
END
sysctl -q net.ipv4.ip_forward=1
iptables -t nat -A POSTROUTING -s 192.168.77.0/24 -o wan -j MASQUERADE
echo 203.0.113.10 registry-1.docker.io >>/etc/hosts

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout hub.key -out hub.crt -subj /CN=hub \\
    -addext subjectAltName=DNS:registry-1.docker.io
echo '{{version: 0.1, storage: {{filesystem: {{rootdirectory: /var/hub}}}},
    http: {{addr: ":443", tls: {{certificate: /root/hub.crt, key: /root/hub.key}}}}}}' >hub.yml
systemd-run -q -p NetworkNamespacePath=/run/netns/world docker-registry serve /root/hub.yml
systemd-run -q -p NetworkNamespacePath=/run/netns/world python3 /root/services.py world {NAME_SERVER} '{GREETING}'
"""

PUSH = """
cp /bin/busybox image
buildah --storage-driver=vfs build --quiet --isolation=chroot --format=docker --tag "$tag" image
buildah --storage-driver=vfs push --quiet --tls-verify=false "$tag" "docker://docker.io/library/$tag"
"""


def connect(machine: Host, router: Host, images: Mapping[str, str]) -> None:
    """Makes `router` the machine's way out. `images` has the Dockerfile of each tag on the hub; they may copy `busybox`."""
    router.install("docker-registry", "buildah", "netavark", "busybox-static", "python3")
    router.put("services.py", _SERVICES)
    router.run(ROUTER)
    eventually(lambda: router.run("curl -fsSk https://registry-1.docker.io/v2/"))
    for tag, dockerfile in images.items():
        router.put("image/Dockerfile", dockerfile)
        router.run(f"tag={tag}{PUSH}")
    machine.put("/usr/local/share/ca-certificates/hub.crt", router.run("cat hub.crt").stdout)
    machine.put("/etc/systemd/resolved.conf.d/test.conf", f"[Resolve]\nDNS={NAME_SERVER}\n")
    machine.run("update-ca-certificates; systemctl restart systemd-resolved")
    route_through(machine, router)


def route_through(machine: Host, router: Host) -> None:
    """Gives the machine its default route, as DHCP would after each boot."""
    machine.run(f"ip route replace default via {router.address}")
    eventually(lambda: machine.run(f"curl -fsS -m 20 {SITE} https://registry-1.docker.io/v2/"))


def start_proxy(machine: Host, port: int) -> None:
    """Starts an HTTP proxy on the machine's loopback interface."""
    machine.put("services.py", _SERVICES)
    machine.run(f"systemd-run -q --unit=proxy python3 /root/services.py proxy {port}")
    eventually(lambda: machine.run(f"curl -fsS -m 20 --proxy localhost:{port} {SITE}"))
