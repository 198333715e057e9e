"""compose-examples/production as its team runs it: from a Git server, with encrypted settings, rehearsals and backups."""

import contextlib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.soak.limits import RELEASE
from tests.soak.plan import SHOP
from tests.support import postgres_ha, production, s3
from tests.support.gitea import Repository, gitea
from tests.support.lab import Task, TestLab
from tests.support.labs.registries import beside_registry
from tests.support.labs.teams import Member, member_of

DOMAIN = f"{SHOP}.test"
FIRST_VERSION = "1"


@dataclass
class Shop:
    lab: TestLab
    member: Member
    repository: Repository
    has_standbys: bool
    settings: dict[str, str]

    def write_settings(self, project: Path, **changes: str) -> None:
        text = production.settings(**self.settings | changes)
        production.encrypt_settings(project, text, self.member.run(f"team key {SHOP}").strip())

    def sql(self, task: Task, query: str) -> str:
        return self.lab.swarmctl("exec", task.id, "psql", "-Atc", query).strip()

    def primary(self) -> Task:
        """The task of PostgreSQL that takes the writes."""
        tasks = self.lab.running(postgres_ha.MEMBERS if self.has_standbys else f"{SHOP}_db")
        found = [task for task in tasks if self.sql(task, "SELECT pg_is_in_recovery()") == "f"]
        assert len(found) == 1, tasks
        return found[0]

    def tasks(self) -> set[str]:
        """Those that run, without jobs."""
        services = ("web", "worker", "db", *(("postgres", "postgres-etcd") if self.has_standbys else ()))
        return {f"{task.name}.{task.id}" for name in services for task in self.lab.running(f"{SHOP}_{name}")}


def set_version(project: Path, version: str) -> None:
    """The front page shows it, and the worker writes it to each order."""
    file = project / "app/shop/settings.py"
    text, count = re.subn(r'^RELEASE = ".*"', f'RELEASE = "{version}"', file.read_text(), flags=re.MULTILINE)
    assert count == 1
    file.write_text(text)


@contextlib.contextmanager
def running(lab: TestLab, directory: Path, *, standbys: bool) -> Iterator[Shop]:
    (backups := directory / "backups").mkdir()  # all hosts see it, like a network file system
    production.add_base_images(lab)
    with contextlib.ExitStack() as servers:
        repository = servers.enter_context(gitea(lab.layout.gateway)).repository(SHOP)
        production.copy_project(repository.directory)
        settings = {"DOMAIN": DOMAIN, "BACKUPS": str(backups)}
        if standbys:
            settings |= servers.enter_context(_archive(lab, directory / "archive", repository.directory))
        shop = Shop(lab, member_of(lab, SHOP, directory), repository, standbys, settings)
        lab.swarmctl("team", "update", f"--allow-add=volume-backup={backups}", SHOP)
        (secret := directory / "backup-secret").write_text(production.backup_secret(production.settings(**settings)))
        shop.member.run(f"secret create {SHOP}-backups {secret}")
        shop.write_settings(repository.directory)
        repository.push({})
        said = shop.member.run(f"stack follow {repository.ssh_url} {SHOP} --prune --interval=5s")
        repository.add_deploy_key(re.findall("ssh-ed25519 .*", said)[0])
        lab.swarmctl("source", "sync", SHOP, timeout=RELEASE)
        yield shop


@contextlib.contextmanager
def _archive(lab: TestLab, directory: Path, project: Path) -> Iterator[dict[str, str]]:
    """Gives the project standbys, runs an S3 server for them, and yields the settings that name it."""
    (directory / "s3").mkdir(parents=True)
    address, example = lab.layout.registry_address, postgres_ha.Shop(lab, directory)
    with s3.serving(directory / "s3", address, *beside_registry(lab)):
        example.prepare()
        production.use_standbys(project, directory / "s3.pem")
        with example.archive():
            yield {"S3_SERVER": f"{address}:{postgres_ha.TLS_PORT}", "S3_BUCKET": "backups"}
