"""Previews: the guide's, and what they leave on the nodes' disks or take from the hosts."""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.https.pebble import Pebble, running_pebble
from tests.support.https.site import Site
from tests.support.https.stub_server import TOKEN, Handler, Stub
from tests.support.https.visitor import Visitor, enable_console, invitation_link
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.projects import project
from tests.support.laptop import Laptop
from tests.support.manual import text_of
from tests.support.waiting import eventually

GUIDE = text_of("docs/guides/git.md#preview-a-branch")
QUICK = {"update_config": {"monitor": "100ms"}, "rollback_config": {"monitor": "100ms"}}
SLEEPS = {"image": "base", "command": ["/bin/busybox", "sleep", "1d"], "stop_signal": "SIGKILL"}
LONG = 180.0  # seconds


@pytest.fixture(scope="module")
def swarm() -> Iterator[TestLab]:
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab, "m1", "w1")
        lab.import_busybox("base", "busybox")
        yield lab


def deploy(lab: TestLab, directory: Path, compose: object, *words: str) -> str:
    (directory / "compose.yaml").write_text(json.dumps(compose))
    return lab.swarmctl("stack", "deploy", "-c", str(directory / "compose.yaml"), *words, timeout=LONG)


def inside(lab: TestLab, service: str, line: str) -> str:
    return lab.swarmctl("exec", service, "/bin/busybox", "sh", "-c", line)


@pytest.fixture
def pebble(swarm: TestLab, tmp_path: Path) -> Iterator[Pebble]:
    """The swarm's authority, with a DNS provider."""
    address = swarm.layout.gateway
    with Stub((address, 0), Handler) as provider, running_pebble(tmp_path, address) as provider.pebble:
        provider.created, made = [], provider.pebble
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        secret = f"provider=powerdns\nauth_token={TOKEN}\npdns_server=http://{address}:{provider.server_port}\n"
        assert swarm.run("secret", "create", "dns", "-", stdin=secret).returncode == 0
        settings = {"directory": made.directory, "ca": made.ca_file, "resolver": made.resolver, "dns-secret": "dns"}
        swarm.swarmctl("swarm", "update", *(f"--acme-{name}={value}" for name, value in settings.items()))
        yield made
        provider.shutdown()


def test_the_preview_of_the_guide_has_a_wildcard_and_a_login(
    swarm: TestLab, pebble: Pebble, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (compose,) = re.findall("```yaml\n(.*?)```", GUIDE, re.DOTALL)
    (script,) = re.findall("```sh\n(.*?)```", GUIDE, re.DOTALL)
    branch = "Dependabot/pip/requests-2.0"
    name = f"shop-dependabot-pip-reque-{sha256(branch.encode()).hexdigest()[:6]}"
    address, domain = swarm.host("m1").address, f"{name}.preview.example.com"
    enable_console(swarm, "console.example.test")
    swarm.swarmctl("team", "create", "shop", "--domain=shop.example.com")
    swarm.swarmctl("team", "create", "blog")
    swarm.import_busybox("busybox", "busybox")
    for line in re.findall("^swarmctl (.*)", GUIDE.replace(script, ""), re.MULTILINE):
        swarm.swarmctl(*shlex.split(line))

    (app := tmp_path / "app").mkdir()
    monkeypatch.chdir(app)
    (app / "compose.yaml").write_text(f"{compose}    volumes: ['./uploads:/www/data']\n")

    def check_out(version: str) -> None:
        file = project(app, version) / "Dockerfile"
        file.write_text(file.read_text().replace('"-f",', '"-f", "-p", "8000",'))

    ci = Laptop(tmp_path / "ci")
    token = swarm.swarmctl("user", "token", "shop-ci", "--team=shop").strip()
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"

    def pipeline(*words: str) -> str:
        variables = {**ci.environment, "BRANCH": branch, "SWARM_TOKEN": token, "PATH": path}
        return subprocess.check_output(["sh", "-c", script, "preview", *words], env=variables, text=True, timeout=LONG)

    ci("user", "login", token)
    check_out("main")
    ci("stack", "deploy", "shop")
    inside(swarm, "shop_web", "echo real > /www/data/orders")
    shop, site = Site("shop.example.com", address, pebble.root), Site(domain, address, pebble.root)
    eventually(lambda: shop.certificate() and site.certificate(), timeout=LONG)
    orders = pebble.orders()

    ann, bob, stranger = (Visitor(address) for _ in range(3))
    ann.log_in(invitation_link(swarm, "ann", "--team=shop"))
    bob.log_in(invitation_link(swarm, "bob", "--team=blog"))
    for version in ("first push", "second push"):
        check_out(version)
        assert pipeline().split()[-1] == f"https://{domain}"
        eventually(lambda wanted=version: ann.open(f"https://{domain}/version").body.decode() == wanted)
        assert ann.open(f"https://{domain}/data/orders").body == b"real\n"
    assert bob.open(f"https://{domain}/data/orders").status == 403
    assert b"Log in" in stranger.open(f"https://{domain}/data/orders").body
    assert site.request("/version").status == 302 and pebble.orders() == orders
    assert shop.request("/version").body == b"main" and "preview" not in swarm.run("status").stdout

    assert (
        b"its volumes and images go too"
        in ann.open(f"https://console.example.test/change?change=remove-stack&of={name}").body
    )
    redirect = "--domain-add=www.preview.example.com,redirect=new.shop.example.com"
    ci("service", "update", "--detach", redirect, f"{name}_web")
    ci("service", "update", "--detach", "--domain-add=new.shop.example.com,port=8000", "shop_web")
    eventually(lambda: b"which is production" in Site("www.preview.example.com", address, pebble.root).request().body)
    pipeline("remove")
    assert name not in swarm.swarmctl("volume", "ls") + swarm.swarmctl("image", "ls")
    assert site.request("/version").status == 503 and shop.request("/data/orders").body == b"real\n"


def test_an_expired_stack_takes_its_images_from_every_node(swarm: TestLab, tmp_path: Path) -> None:
    def stored(host: str) -> set[str]:
        (listing,) = swarm.host(host).state_directory.glob("images/*-images/images.json")
        return {f"sha256:{each['id']}" for each in json.loads(listing.read_text())}

    def release(version: str, *words: str) -> str:
        web = {"image": "wiki", "build": ".", "volumes": ["pages:/pages"], "deploy": {"mode": "global", **QUICK}}
        deploy(swarm, project(tmp_path, version), {"services": {"web": web}, "volumes": {"pages": None}}, *words)
        return str(swarm.services()[f"{words[-1]}_web"]["service"]["spec"]["task"]["container"]["image_digest"])

    production = release("main", "wiki")
    assert release("main", "--expires=1h", "pr7") == production
    by_hand = release("a container uses it", "--expires=1h", "pr7")
    swarm.swarmctl("container", "run", "--detach", "--name=by-hand", "--network=none", "wiki:pr7")
    own = {release(version, "--expires=1h", "pr7") for version in ("earlier", "last")}
    assert all({production, by_hand, *own} <= stored(host) for host in ("m1", "w1"))

    swarm.swarmctl("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "--expires=1s", "--no-build", "-d", "pr7")
    eventually(lambda: not own & stored("m1") and not {by_hand, *own} & stored("w1"), timeout=LONG)
    eventually(lambda: swarm.run("stack", "history", "pr7").returncode, timeout=LONG)
    assert {production, by_hand} <= stored("m1") and production in stored("w1")
    for host in ("m1", "w1"):
        assert "pr7" not in swarm.swarmctl("image", "ls", node=host)
        assert not list(swarm.host(host).state_directory.glob("volumes/pr7_*"))
    assert "pr7" not in swarm.swarmctl("image", "ls", "--swarm") and "wiki_pages" in swarm.swarmctl("volume", "ls")
    swarm.swarmctl("container", "restart", "by-hand")
    swarm.swarmctl("container", "rm", "--force", "by-hand")
    swarm.swarmctl("stack", "rm", "wiki")


def test_a_clone_reads_the_files_of_a_host_path_and_reaches_nothing_through_it(swarm: TestLab, tmp_path: Path) -> None:
    for each in (shared := tmp_path / "conf.d", app := tmp_path / "app"):
        each.mkdir()
    (shared / "site").write_text("settings\n")
    os.mkfifo(shared / "queue")
    os.mkfifo(single := tmp_path / "queue.conf")
    queues = [os.open(path, os.O_RDONLY | os.O_NONBLOCK) for path in (shared / "queue", single)]
    volumes = [f"{shared}:/conf.d:ro", f"{single}:/queue.conf:ro"]
    compose = {"services": {"web": {**SLEEPS, "volumes": volumes, "deploy": QUICK}}}
    writes = "echo $0 > /conf.d/queue; echo $0 > /queue.conf; /bin/busybox ls /conf.d; /bin/busybox cat /conf.d/site"
    try:
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"/proc/self/fd/{(directory := os.open(shared, os.O_PATH))}/db")  # the path may be too long
            os.close(directory)
            deploy(swarm, app, compose, "mail")
            deploy(swarm, app, compose, "--data-from=mail", "pr8")
        assert inside(swarm, "mail_web", writes).split() == ["db", "queue", "site", "settings"]
        assert [os.read(each, 100) for each in queues] == [b"sh\n", b"sh\n"]
        assert inside(swarm, "pr8_web", writes).split() == ["site", "settings"]
        assert [os.read(each, 100) for each in queues] == [b"", b""]
        assert "queue.conf is empty in a clone" in json.dumps(swarm.json("service", "ps", "pr8_web"))
    finally:
        for each in queues:
            os.close(each)
    swarm.swarmctl("stack", "rm", "pr8", "mail", timeout=LONG)


def test_a_clone_shows_one_instant_of_all_nodes_and_loses_first(swarm: TestLab, tmp_path: Path) -> None:
    """Each member stores the other's number plus one. So they never differ by more than one."""
    count = """
        cd /count; [ -e n ] || echo 0 > n; /bin/busybox httpd -h /count
        while [ "$$PEER" ]; do
            n=$$(/bin/busybox wget -qO- $$PEER/n) && echo $$((n + 1)) > new && /bin/busybox mv new n
            /bin/busybox usleep 20000
        done
        /bin/busybox sleep 1d
    """
    services = {
        name: {
            **SLEEPS,
            "command": ["/bin/busybox", "sh", "-c", count],
            "environment": {"PEER": f"http://{peer}"},
            "x-clone": {"environment": {"PEER": ""}},
            "volumes": [f"{name}:/count"],
            "deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}, **QUICK},
        }
        for name, peer, node in (("ping", "pong", "m1"), ("pong", "ping", "w1"))
    }
    compose = {"services": services, "volumes": dict.fromkeys(services)}

    def numbers(stack: str, *files: str) -> list[int]:
        return [int(inside(swarm, f"{stack}_{each}", f"/bin/busybox cat {' '.join(files)}; true")) for each in services]

    deploy(swarm, tmp_path, compose, "pair")
    eventually(lambda: min(numbers("pair", "/count/n")) > 5, timeout=LONG)
    deploy(swarm, tmp_path, compose, "--data-from=pair", "pr6")
    ping, pong = numbers("pr6", "/count/n")
    assert abs(ping - pong) <= 1 and ping > 5
    eventually(lambda: min(numbers("pair", "/count/n")) > ping + 1)
    assert numbers("pr6", "/proc/1/oom_score_adj") == [1000, 1000]
    weights = "/sys/fs/cgroup/cpu.weight", "/sys/fs/cgroup/cpu/cpu.shares"
    assert 10 * max(numbers("pr6", *weights)) < min(numbers("pair", *weights))
    swarm.swarmctl("stack", "rm", "pr6", "pair", timeout=LONG)


def test_a_clone_shares_its_blocks_on_xfs(swarm: TestLab, tmp_path: Path) -> None:
    volumes, image, size = swarm.host("w1").state_directory / "volumes", tmp_path / "disk", 200 << 20
    swarm.kill("w1")
    subprocess.run(["truncate", "--size=400M", image], check=True)  # a second copy would not fit
    subprocess.run(["mkfs.xfs", "-q", image], check=True)
    subprocess.run(["mount", "--mkdir", "-o", "loop", image, volumes], check=True)  # the lab unmounts it
    image.unlink()
    swarm.start("w1")
    swarm.wait_ready("w1")
    on_w1 = {"placement": {"constraints": ["node.hostname==w1"]}, **QUICK}
    compose = {"services": {"db": {**SLEEPS, "volumes": ["rows:/rows"], "deploy": on_w1}}, "volumes": {"rows": None}}
    deploy(swarm, tmp_path, compose, "crm")
    inside(swarm, "crm_db", f"/bin/busybox dd if=/dev/zero of=/rows/table bs=1M count={size >> 20} conv=fsync")
    free = shutil.disk_usage(volumes).free

    said = deploy(swarm, tmp_path, compose, "--data-from=crm", "pr9")
    assert "  0B of 200MiB\n" in said and "  200MiB as reflinks; writes paused" in said
    assert free - shutil.disk_usage(volumes).free < size / 20
    inside(swarm, "pr9_db", "echo changed | /bin/busybox dd of=/rows/table conv=notrunc,fsync")
    for name, start in (("crm_rows", bytes(7)), ("pr9_rows", b"changed")):
        with (volumes / name / "table").open("rb") as table:
            assert (table.read(7), table.seek(0, os.SEEK_END)) == (start, size)
    swarm.swarmctl("stack", "rm", "pr9", "crm", timeout=LONG)
