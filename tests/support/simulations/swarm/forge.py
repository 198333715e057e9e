"""A second application, whose rows name files in another volume. It is backed up, changed and restored.

The web server stores each upload as a file, and then as a row of the database on another host. A new version migrates the rows,
and earlier ones then refuse to start. Whenever the web server runs, each row must have its file.
"""

import asyncio
import json
import random
import shlex
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from swarm.specs.storage.backup_sets import sets_in
from swarm.v1.stacks_pb2 import StackRestore

from orchestrator.core.queries.restores import is_restore_running
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import kinds
from orchestrator.core.volumes.backups.schedule import RETRY
from tests.soak.promises import Promise
from tests.support.simulations.swarm.faults import Faults, NoSuchCommit
from tests.support.simulations.swarm.shop import DATABASE_IMAGE, WEB_PORT, Database, Disk, connected, database_of
from tests.support.simulations.swarm.world import World

STACK, FILES, ROWS = "forge", "forge_files", "forge_rows"
ONE_MOMENT, RETURNS, ADVICE = "the data is a state that once existed", "the site returns", "the advice helps"
UPLOAD_PERIOD = 0.4  # seconds
RECOVERY = 900.0  # seconds


@dataclass(frozen=True)
class Server:
    """A program. `on_upload` gets the files and the rows that it finds, and the upload that it will add to both."""

    schema: int
    on_upload: Callable = field(repr=False)

    async def main(self, container):
        world, files, database = container.host.world, Disk(container.path("/data")), await connected(container)
        if database.read()["schema"] > self.schema:
            return "the database is newer than this version"
        if container.path("/run/secrets/password").read_text() not in database.read()["passwords"]:
            return "access denied"
        database.update(schema=self.schema)
        container.ports, container.respond = [WEB_PORT], lambda: 200
        while True:
            await asyncio.sleep(UPLOAD_PERIOD)
            if container.is_paused or _is_database_paused(world) or not (database := database_of(container)):
                continue
            found, upload = [disk.read().get("uploads", []) for disk in (files, database)], round(world.loop.time(), 1)
            self.on_upload(*found, upload)
            for disk, uploads in zip((files, database), found, strict=True):
                disk.update(uploads=[*uploads, upload])


def _is_database_paused(world):
    return any(each.is_running and each.is_paused and each.service.endswith("_db") for each in world.containers())


class Forge:
    """Its operator. The volumes begin on different hosts."""

    loops = ("backups",)  # the loops of `LEFT_OUT` that this application needs

    def __init__(self, world):
        self.world, self.rng = world, random.Random(world.seed)
        self.faults, self.upload_count = Faults(world, self, self.rng), 0

    def volume_options(self):
        return {"x-backups": {"to": "/backups", "secret": "vault"}}

    def on_upload(self, files, rows, upload):
        self.upload_count += 1
        if lacking := {*rows} - {*files}:
            self.world.fail(ONE_MOMENT, f"{len(lacking)} rows have no file")

    def hosts_with_data(self):
        """`Faults` would spare these. Here any host may die."""
        return []

    async def swarmctl(self, *words, may_fail=False, **options):
        self.world.tell(f"$ swarmctl {shlex.join(words)}")
        ended = await self.world.swarmctl("ann", *words, **options)
        if words[:2] in (("stack", "restore"), ("stack", "backups")) or ended.code != 0:
            self.world.tell(ended.output.rstrip().replace("\n", "\n         "))
        if ended.code != 0 and not may_fail:
            self.world.fail(RETURNS, f"`{shlex.join(words)}` has the exit code {ended.code}")
        return ended

    async def go_live(self):
        self.world.registry.publish(DATABASE_IMAGE, Database())
        await self.swarmctl("secret", "create", "vault", "-", stdin="RESTIC_PASSWORD=x")
        await self.release(1)
        await self.until(lambda: self.upload_count > 5, "nobody uploads")

    async def release(self, version):
        """Each version has its own password."""
        if version > 1:
            Disk(self.place(ROWS)).update(passwords=[f"password {version}"])
        directory, image = self.world.directory / "project", f"registry.test/forge:{version}"
        self.world.registry.publish(image, Server(version, self.on_upload))
        directory.mkdir(exist_ok=True)
        (directory / "password.txt").write_text(f"password {version}")
        services = {
            "web": {"image": image, "volumes": ["files:/data"], "secrets": ["password"], "depends_on": ["db"]},
            "db": {"image": DATABASE_IMAGE, "volumes": ["rows:/data"], "secrets": ["password"]},
        }
        volumes = dict.fromkeys(("files", "rows"), self.volume_options())
        project = {"services": services, "volumes": volumes, "secrets": {"password": {"file": "password.txt"}}}
        (directory / "compose.yaml").write_text(json.dumps(project))
        await self.swarmctl("stack", "deploy", "-c", str(directory / "compose.yaml"), STACK)

    async def back_up(self):
        """Returns the new set."""
        await self.swarmctl("stack", "backups", "--now", STACK)
        if not (newest := self.sets()[-1]).is_complete:
            self.world.fail(ONE_MOMENT, "the new set is partial")
        return newest

    def sets(self):
        return sets_in({name: self.world.storage.backups[name] for name in (FILES, ROWS)})

    def check_sets(self):
        for each in filter(lambda found: found.is_complete, self.sets()):
            files, rows = (self.uploads_in(each, name) for name in (FILES, ROWS))
            if files != rows:
                self.world.fail(ONE_MOMENT, f"a complete set has {len(files)} files and {len(rows)} rows")

    def uploads_in(self, found, volume):
        return Disk(self.world.storage.path(found.backups[volume]) / "content").read().get("uploads", [])

    def volume(self, name):
        return stored_volume_or_placeholder(self.world.snapshot, name)

    def host_of(self, volume):
        return self.world.hosts[self.world.snapshot.nodes.name_of(self.volume(volume).home.node_id)]

    def place(self, volume):
        return self.host_of(volume).directories.volumes / volume

    def disk(self, volume):
        return Disk(self.place(volume)).read()

    def versions(self):
        """Of the web servers that serve."""
        running = (each for each in self.world.containers() if each.host.is_on and each.is_running and each.ports)
        return {each.program.schema for each in running if isinstance(each.program, Server)}

    @property
    def restore(self):
        return self.world.snapshot.table(kinds.STACK).by_name(STACK).restore

    async def findings(self, kind):
        status = json.loads((await self.world.swarmctl("ann", "status", "--format", "json")).output)
        return [each for each in status["findings"] if each["kind"] == kind]

    async def follow_advice(self, kind, *more):
        (finding,) = await self.findings(kind)
        self.world.tell(f"status: {finding['name']} {finding['problem']}; {finding['advice']}")
        await self.swarmctl(*finding["advice"].partition("swarmctl ")[2].split(), *more)
        self.world.tried(Promise.ADVICE)
        if await self.findings(kind):
            self.world.fail(ADVICE, f"{kind} is still reported")

    async def check_restored(self, found, before):
        """`before`: when the restore began. The first version serves, with the uploads of the set and no other earlier ones."""
        await self.until(lambda: self.restore.stage == StackRestore.STAGE_DONE, f"it is unfinished: {self.restore}")
        await self.until(lambda: self.versions() == {1}, "the release of the set does not serve")
        for name in (FILES, ROWS):
            if [each for each in self.disk(name)["uploads"] if each < before] != self.uploads_in(found, name):
                self.world.fail(ONE_MOMENT, f"{name} does not have the uploads of its backup")
        self.check_sets()
        self.world.tried(Promise.RESTORE, Promise.TOGETHER)

    async def until(self, condition, otherwise):
        deadline = self.world.loop.time() + RECOVERY
        while not condition():
            if self.world.loop.time() > deadline:
                self.world.fail(RETURNS, otherwise)
            await asyncio.sleep(1)

    async def after_a_migration(self):
        """Returns the set from before it, and the arguments that restore that."""
        await self.go_live()
        found = await self.back_up()
        await self.release(2)
        return found, ("stack", "restore", "--yes", "--at", found.label.at.ToJsonString(), STACK)


def simulate(seed, play, kind=Forge):
    with tempfile.TemporaryDirectory(prefix="swarm-simulation-") as directory:
        forge = kind(World(seed, Path(directory), also_runs=kind.loops))
        try:
            forge.world.run(lambda: play(forge))
        except Exception as error:
            error.add_note("\n".join(forge.world.story))
            raise
    return forge


def restore_with_faults(seed):
    """Faults hit a backup and a restore. The operator leaves, and later does what `status` says, or repeats the command."""

    async def soon(forge, fault):
        await asyncio.sleep(forge.rng.uniform(0, 15))
        await fault()

    async def play(forge):
        found, restore = await forge.after_a_migration()
        passing = [each for each in forge.faults.kinds() if each != forge.faults.lose_host]
        backup = forge.swarmctl("stack", "backups", "--now", STACK, may_fail=True)
        await asyncio.gather(backup, soon(forge, forge.rng.choice(passing)))
        await asyncio.sleep(60)
        before = forge.world.loop.time()
        leaving = forge.swarmctl(*restore, may_fail=True, patience=forge.rng.uniform(5, 40))
        await asyncio.gather(leaving, soon(forge, forge.rng.choice(forge.faults.kinds())))
        await asyncio.sleep(60)
        await forge.until(lambda: not is_restore_running(forge.restore), "it neither fails nor ends")
        is_lost = not all(forge.host_of(name).is_on for name in (FILES, ROWS))
        if await forge.findings("restore-unfinished"):
            await forge.follow_advice("restore-unfinished", "--yes")
        elif forge.restore.stage != StackRestore.STAGE_DONE or is_lost:
            if not is_lost:
                await forge.until(
                    lambda: forge.versions() == {2}, "a restore that has changed nothing left the site down"
                )
            await forge.swarmctl(*restore)
        await forge.check_restored(found, before)

    return simulate(seed, play)


def restore_losing_leader(number):
    """As in `plays._losing_leader`, for a restore whose client is gone. One volume has lost its host."""

    async def play(forge):
        found, restore = await forge.after_a_migration()
        await forge.host_of(FILES).cut_power()
        await asyncio.sleep(60)
        if f"swarmctl stack restore {STACK} " not in (await forge.findings("home-lost"))[0]["advice"]:
            forge.world.fail(ADVICE, "status would restore one volume alone")
        before = forge.world.loop.time()
        losing = forge.faults.lose_leader_at(number // 2 + 1, is_committed=number % 2 == 1)
        fault = forge.world.in_background(losing)
        await forge.swarmctl(*restore, "--detach")
        await forge.check_restored(found, before)
        if not fault.done():
            raise NoSuchCommit

    return simulate(0, play)


def failing_restores(seed):
    """A backup cannot be fetched. Then a host dies when the other one has replaced its volume."""

    async def play(forge):
        found, restore = await forge.after_a_migration()
        forge.world.storage.broken, servers = {ROWS}, forge.world.containers()
        await forge.swarmctl(*restore, may_fail=True)  # already its list fails
        forge.world.storage.broken = set()
        await forge.swarmctl(*restore, "--detach")
        forge.world.storage.broken = {ROWS}
        await forge.until(lambda: forge.restore.error, "it does not fail")
        if forge.world.containers() != servers or await forge.findings("restore-unfinished"):
            forge.world.fail(RETURNS, "a restore without its files has touched the site")
        forge.world.storage.broken, host, before = set(), forge.host_of(FILES), forge.world.loop.time()
        async with host.volumes.lock_for_choosing_files(FILES):  # its volume stays as it is
            await forge.swarmctl(*restore, "--detach")
            await forge.until(lambda: any(each.is_replaced for each in forge.restore.volumes), "nothing is replaced")
            await host.cut_power()
        await forge.until(lambda: forge.restore.error, "it does not fail")
        if forge.versions():
            forge.world.fail(ONE_MOMENT, "the site serves with half of its volumes restored")
        await forge.follow_advice("restore-unfinished", "--yes")
        await forge.check_restored(found, before)

    return simulate(seed, play)


def partial_sets(seed):
    """A repository fails, a host is off, and a capture fails. Each time the rest is backed up, and a complete set follows."""

    async def until_complete(forge):
        await forge.until(lambda: any(each.is_complete for each in forge.sets()[-1:]), "no complete set follows")
        await asyncio.sleep(30)

    async def expect_partial(forge, count, volumes):
        await forge.until(lambda: len(forge.sets()) >= count + len(volumes), "the other volume gets no backup")
        if [(each.is_complete, *each.backups) for each in forge.sets()[count:]] != [(False, each) for each in volumes]:
            forge.world.fail(ONE_MOMENT, f"the new sets are {forge.sets()[count:]}")

    async def play(forge):
        world, backup = forge.world, ("volume", "backups", "--now", ROWS)
        await forge.go_live()
        await until_complete(forge)
        count, world.storage.broken = len(forge.sets()), {FILES}
        await forge.swarmctl(*backup)
        await asyncio.sleep(RETRY + 30)  # the retries leave the other volume alone
        await expect_partial(forge, count, [ROWS])
        world.storage.broken = set()
        await until_complete(forge)

        count, host = len(forge.sets()), forge.host_of(FILES)
        await host.cut_power()
        await asyncio.sleep(60)
        await forge.swarmctl(*backup)
        await expect_partial(forge, count, [ROWS])
        host.boot()
        await until_complete(forge)

        count, host.failing_captures = len(forge.sets()), 1
        await forge.swarmctl(*backup)
        await asyncio.sleep(RETRY + 30)
        await expect_partial(forge, count, [FILES, ROWS])
        await forge.follow_advice("backup-partial")
        await until_complete(forge)
        forge.check_sets()

    return simulate(seed, play)
