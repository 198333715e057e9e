"""Takes compose-examples/production live as docs/guides/going-live.md does. The laptop is also the Git and S3 server.

The servers have the package already, which saves minutes. `test_journey.py` lets the same command install it.
"""

import json
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from orchestrator.lab.monitoring import IMPORT_FLAGS, image_archive
from tests.support import production, s3
from tests.support.examples import DEBIAN, debian_image
from tests.support.programs import program
from tests.support.servers import Host, Site, servers
from tests.support.servers.floating import ADDRESS, DOMAIN, cut_power
from tests.support.sops import new_age_key
from tests.support.transcripts import Page
from tests.support.waiting import eventually

GUIDE = "docs/guides/going-live.md"
REPOSITORY = """
git config --global user.name Ann
git config --global user.email ann@example.test
git init --quiet --bare --initial-branch=main shop.git
git clone --quiet shop.git shop
"""
NO_LIMITS = "--limit-pids 0 --limit-build-memory 0"  # test servers may lack these cgroup controllers
STEPS = f"""
swarmctl monitoring enable --image prometheus
swarmctl secret create vault ~/vault.txt
swarmctl swarm update --backup-to {{storage}}/swarm --backup-secret vault
swarmctl team create shop --domain {DOMAIN} --allow egress={{laptop}} {NO_LIMITS} --allow volume-backup={{storage}}/shop
grep -E '^(RESTIC|AWS)' .env | swarmctl secret create shop-backups -
sops encrypt --in-place --encrypted-regex 'PASSWORD|KEY' --age "$(swarmctl team key shop),{{key}}" .env
git add . .env && git commit -m "Add the shop" && git push
swarmctl stack follow --prune ann@{{laptop}}:shop.git
"""
TIMEOUT = 600
soon = partial(eventually, timeout=TIMEOUT, period=3)


def run(laptop: Host, line: str) -> str:
    """Runs it in the repository. A failed test shows all that the user would have seen."""
    output = laptop.run(f"exec 2>&1; cd shop; {line}", timeout=TIMEOUT).stdout
    print(f"$ {line}\n{output}")
    return output


def prepare(laptop: Host, storage: str, directory: Path) -> None:
    """Writes the files that the guide's text asks for."""
    laptop.put("/usr/local/bin/sops", Path(program("sops", "sops")), 0o755, user="root")
    laptop.put("vault.txt", f"RESTIC_PASSWORD=sesame\n{s3.KEYS}")
    laptop.run(REPOSITORY)
    production.copy_project(directory)
    production.edit(directory / "compose.yaml", "mem_limit:", "# mem_limit:")  # see NO_LIMITS
    laptop.put("shop", directory)
    laptop.put("shop/.env", production.settings(DOMAIN=DOMAIN, BACKUPS=f"{storage}/shop"))


def stand_in_for_registries(manager: Host, directory: Path) -> None:
    for archive, name, flags in (
        (debian_image(), DEBIAN, ()),
        (image_archive(directory), "prometheus", IMPORT_FLAGS),
    ):
        manager.swarmctl("image", "import", *flags, "-", name, stdin=archive.read_bytes(), timeout=TIMEOUT)
    for name, text in production.POSTGRES_STAND_IN.items():
        manager.put(f"postgres/{name}", text)
    manager.swarmctl("image", "build", "--tag", production.POSTGRES, "postgres", timeout=TIMEOUT)


def follow_the_guide(site: Site, storage: str, directory: Path) -> None:
    laptop = site.laptop
    prepare(laptop, storage, directory / "shop")
    page = Page(GUIDE, partial(laptop.run, check=False, timeout=TIMEOUT), only=["1. Create the swarm"])
    site.hosts[2].run("systemctl stop ssh")
    page.example(5)
    site.hosts[2].run("systemctl start ssh")
    page.example()
    assert page.is_done()
    stand_in_for_registries(site.hosts[0], directory)
    own = {"storage": storage, "laptop": laptop.address, "key": new_age_key(directory / "key")}
    *others, follow = STEPS.format(**own).strip().splitlines()
    for line in others:
        run(laptop, line)
    laptop.put(".ssh/authorized_keys", re.findall(r"ssh-ed25519 \S+", run(laptop, follow))[0])
    run(laptop, "swarmctl source sync shop")


def visit(site: Site, path: str, options: str = "") -> str:
    curl = f"curl -fsS -m 20 --cacert routes.pem --resolve {DOMAIN}:443:{ADDRESS}"
    return site.laptop.run(f"{curl} {options} https://{DOMAIN}{path}").stdout


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Its shop has one order and one upload."""
    with servers(["bookworm"] * 3, installed=True) as made:
        laptop = made.laptop
        enter = ("nsenter", f"--target={laptop.systemd}", "--net")
        with s3.serving(tmp_path_factory.mktemp("s3"), laptop.address, *enter) as storage:
            follow_the_guide(made, storage, tmp_path_factory.mktemp("guide"))
            laptop.run("swarmctl route ca >routes.pem")
            soon(lambda: "release 1" in visit(made, "/"))
            visit(made, "/orders", "-d item=umbrella")
            visit(made, "/uploads/receipt", "-X PUT -d paid")
            yield made


def test_the_worker_ships_and_the_repository_has_no_password(site: Site) -> None:
    soon(lambda: json.loads(visit(site, "/orders"))["orders"] == [{"id": 1, "item": "umbrella", "shipped_by": "1"}])
    assert "change-me" not in run(site.laptop, "git show origin/main:.env")
    soon(lambda: site.laptop.swarmctl("status"))


def test_a_push_is_rehearsed_and_released(site: Site) -> None:
    run(site.laptop, """echo 'RELEASE = "2"' >>app/shop/settings.py; git commit -am Two; git push""")
    assert "the check has passed" in run(site.laptop, "swarmctl source sync shop")
    assert "release 2" in visit(site, "/")


def test_the_backups_restore_and_the_shop_survives_the_host_of_its_uploads(site: Site) -> None:
    laptop = site.laptop
    run(laptop, "swarmctl volume backups --now shop_data")
    assert "the check has passed" in run(laptop, "swarmctl stack deploy --rehearse-only --from-backups shop")

    nodes = run(laptop, "swarmctl service ps --filter desired-state=running --format {{.Node}} shop_web")
    cut_power(next(host for host in site.hosts if host.name in nodes))
    assert soon(lambda: visit(site, "/uploads/receipt")) == "paid"
    assert "umbrella" in soon(lambda: visit(site, "/orders"))
