"""The application: a web server, perhaps with a database. A seed chooses its traits, and each is as unhelpful as in real life.

* A web server that `keeps_setting` copies the variable SETTING to its volume. A bad one stays there if the variable is removed.
* A build with a higher schema migrates the database at its start. Earlier builds then fail, and refuse to start.
* The database has its passwords in its volume. A user adds a new one before its release, and revokes the old one later.
"""

import asyncio
import json
from dataclasses import dataclass, field

from orchestrator.core.store import kinds

STACK, WEB, DATABASE, DOMAIN = "shop", "shop_web", "shop_db", "shop.test"
WEB_PORT, DATABASE_PORT = 8080, 5432
DATABASE_IMAGE = "registry.test/db:1"
GOOD, BAD = "good", "bad"  # of a setting or key
LIFETIME = 45.0  # seconds of a build that crashes later


@dataclass(frozen=True)
class Traits:
    has_database: bool = False
    has_volume: bool = False  # the web server, which then has one replica
    keeps_setting: bool = False
    start_seconds: int = 1
    one_per_node: bool = False
    states_replicas: bool = True
    is_rehearsed: bool = False
    follows_git: bool = False
    follows_images: bool = False

    @classmethod
    def drawn(cls, rng):
        kind = rng.choice(("replicated", "one per node", "volume"))
        return cls(
            has_database=rng.random() < 0.6,
            has_volume=kind == "volume",
            keeps_setting=kind == "volume" and rng.random() < 0.7,
            start_seconds=rng.choice((1, 1, 4, 20)),
            one_per_node=kind == "one per node",
            states_replicas=kind != "replicated" or rng.random() < 0.4,
            is_rehearsed=rng.random() < 0.6,
            follows_git=rng.random() < 0.6,
            follows_images=rng.random() < 0.4,
        )

    def __str__(self):
        return ", ".join(name if value is True else f"{name}={value}" for name, value in vars(self).items() if value)


class Disk:
    """The one file of a volume."""

    def __init__(self, directory):
        self._file = directory / "data.json"

    def read(self):
        return json.loads(self._file.read_text()) if self._file.exists() else {}

    def update(self, **values):
        self._file.write_text(json.dumps(self.read() | values))


@dataclass(frozen=True)
class Database:
    """A program."""

    async def main(self, container):
        disk = Disk(container.path("/data"))
        await asyncio.sleep(2)
        if not disk.read():
            disk.update(passwords=[container.path("/run/secrets/password").read_text()], schema=0)
        container.ports = [DATABASE_PORT]
        await asyncio.Event().wait()


@dataclass(frozen=True)
class Build:
    """A program: one version of the web server."""

    version: int
    schema: int = 1
    flaw: str = ""  # crashes, answers 500, crashes later
    traits: Traits = field(default=Traits(), repr=False)

    def __str__(self):
        return f"v{self.version}" + (f" ({self.flaw})" if self.flaw else "")

    async def main(self, container):
        setup = container.setup = Setup.of_container(container)
        await asyncio.sleep(self.traits.start_seconds)
        volume = Disk(container.path("/data")) if self.traits.keeps_setting else None
        if volume and setup.setting:
            volume.update(setting=setup.setting)
        database = None
        if self.traits.has_database:
            database = await connected(container)
        if error := setup.error_at_start(volume and volume.read(), database and database.read()):
            return error
        if database and database.read()["schema"] < self.schema:
            database.update(schema=self.schema)
        container.ports, container.respond = [WEB_PORT], lambda: self._status(container)
        await (asyncio.sleep(LIFETIME) if self.flaw == "crashes later" else asyncio.Event().wait())
        return "out of connections"

    def _status(self, container):
        if self.traits.has_database:
            database = database_of(container)
            if not database or database.read().get("schema") != self.schema:
                return 500
        return 500 if self.flaw == "answers 500" else 200


async def connected(container):
    while True:
        if database := database_of(container):
            return database
        await asyncio.sleep(1)


def database_of(container):
    """The disk of the database that the container reaches by its name."""
    host = container.host
    for endpoint in host.data_plane.endpoints:
        found = endpoint.serving and host.world.reach(host, endpoint.address)
        if found and found.service == f"{container.stack}_db" and found.ports:
            host.world.senders.add(found.id)
            return Disk(found.path("/data"))
    return None


@dataclass(frozen=True)
class Setup:
    """All that decides how a task of the web server behaves."""

    build: Build
    setting: str
    tuning: str  # a harmless variable, which only manual repairs set
    password: str
    key: str  # the content of an external secret: a number, and GOOD or BAD
    constraint: str = ""

    @classmethod
    def of_container(cls, container):
        secrets = (container.path(f"/run/secrets/{name}").read_text() for name in ("password", "key"))
        variables = (container.environment.get(name, "") for name in ("SETTING", "TUNING"))
        return cls(container.program, *variables, *secrets)

    @classmethod
    def of_spec(cls, spec, snapshot, registry):
        container = spec.task.container
        variables = dict(each.split("=", 1) for each in container.env)
        secrets = {each.target.rpartition("/")[2]: snapshot.get(kinds.SECRET, each.id) for each in container.secrets}
        return cls(
            registry.programs[container.image_digest or registry.tags[container.image]],
            *(variables.get(name, "") for name in ("SETTING", "TUNING")),
            *(secret.spec.data.decode() if (secret := secrets.get(name)) else "" for name in ("password", "key")),
            "".join(spec.task.placement.constraints),
        )

    def __str__(self):
        parts = (f"{name} {value}" for name, value in vars(self).items() if value and name != "build")
        return ", ".join((str(self.build), *parts))

    def error_at_start(self, volume, database):
        if self.build.flaw == "crashes":
            return "segmentation fault"
        if BAD in (self.setting or (volume or {}).get("setting", "")):
            return "invalid setting"
        if GOOD not in self.key:
            return "invalid key"
        if database and self.password not in database["passwords"]:
            return "access denied"
        if database and database["schema"] > self.build.schema:
            return "the database is newer than this version"
        return ""

    def works_on(self, volume, database):
        """Whether a site with this setup would serve, with these contents of its disks."""
        return not (self.constraint or self.build.flaw or self.error_at_start(volume, database))


@dataclass(frozen=True)
class Files:
    """The project, as in one commit."""

    image: str
    password: str
    key: str  # the name of an external secret
    setting: str = ""
    constraint: str = ""

    def write(self, directory, traits, nodes):
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "password.txt").write_text(self.password)
        (directory / "compose.yaml").write_text(json.dumps(self._compose(traits, nodes)))

    def _compose(self, traits, nodes):
        web = {
            "image": self.image,
            "x-domains": [f"{DOMAIN},port={WEB_PORT}"],
            "environment": {"SETTING": self.setting} if self.setting else {},
            "secrets": ["password", {"source": self.key, "target": "key"}],
            "deploy": {"placement": {"constraints": [self.constraint] if self.constraint else []}},
        }
        project = {
            "services": {"web": web},
            "secrets": {"password": {"file": "password.txt"}, self.key: {"external": True}},
            "volumes": {},
        }
        if traits.states_replicas:
            web["deploy"]["replicas"] = 1 if traits.has_volume else nodes if traits.one_per_node else 2
        if traits.one_per_node:
            web["deploy"]["placement"]["max_replicas_per_node"] = 1
        if traits.has_volume:
            web["volumes"], project["volumes"]["files"] = ["files:/data"], {}
        if traits.has_database:
            web["depends_on"], project["volumes"]["rows"] = ["db"], {}
            project["services"]["db"] = {"image": DATABASE_IMAGE, "volumes": ["rows:/data"], "secrets": ["password"]}
        if traits.is_rehearsed:
            project["x-release"] = {"rehearse": True}
        return project
