"""The shop's people and its CI job. They do everything with `swarmctl` and Git, and often at a bad moment."""

import asyncio
import hashlib
import itertools
import json
import math
import shlex
from dataclasses import dataclass, replace

from orchestrator.core.store import kinds
from tests.soak.advice import command_in
from tests.support.simulations.swarm.commands import Exit
from tests.support.simulations.swarm.repository import URL
from tests.support.simulations.swarm.shop import BAD, DATABASE_IMAGE, GOOD, STACK, WEB, Build, Database, Files

USERS = ("ann", "bob", "eve", "ci")
POLL_INTERVAL, IMAGE_INTERVAL = "10s", "30s"


@dataclass
class Run:
    """One command."""

    user: str
    words: tuple[str, ...]
    began: float  # wall time
    ended: float = math.inf
    exit: Exit | None = None

    def is_a(self, *words):
        return self.words[: len(words)] == words


class Operators:
    """Each public coroutine is one user's action. `on_run` gets each command that has ended."""

    def __init__(self, world, traits, site, history, rng):
        self._world, self._traits, self._site, self._history, self._rng = world, traits, site, history, rng
        self._numbers = itertools.count(1)
        self._commits = []  # of `Files`
        self._keys = []  # the names of all external secrets
        self.runs, self.on_run = [], lambda _: None

    def changes(self):
        """The kinds of change that make sense for this shop. Those that its traits make dangerous are listed repeatedly."""
        traits = self._traits
        return [
            *(self.release_good_build, self.release_good_build, self.release_bad_build),
            *[self.release_bad_setting] * (1 + 4 * traits.keeps_setting),
            *[self.release_mistyped_constraint] * (1 + traits.is_rehearsed),
            *[self.release_migration] * traits.has_database * (1 + 4 * traits.is_rehearsed),
            *[self.change_password] * traits.has_database,
            *[self.publish_image] * traits.follows_images,
        ]

    def interventions(self):
        """In the same way, what users may do during or after a change, besides a rollback."""
        traits = self._traits
        return [
            *(self.revert, self.repair_by_hand, self.repair_by_hand, self.rotate_key, self.remove_old_keys),
            *(self.deploy_broken_file, self.approve),
            *[self.roll_back] * 3 * traits.one_per_node,
            *[self.repair_by_hand] * 2 * traits.is_rehearsed,
            *[self.revert] * 3 * traits.keeps_setting,
            *[self.scale] * 3 * (not traits.has_volume and not traits.one_per_node),
            *[self.publish_image] * 3 * traits.follows_images,
        ]

    async def swarmctl(self, user, *words, **options):
        run = Run(user, tuple(map(str, words)), self._world.loop.wall())
        self.runs.append(run)
        self._world.tell(f"{user}$ swarmctl {shlex.join(run.words)}")
        run.exit = ended = await self._world.swarmctl(user, *words, **options)
        run.ended = self._world.loop.wall()
        outcome = "stops waiting" if ended.code is None else f"gets exit code {ended.code}"
        if ended.code != 0 or run.is_a("stack", "rollback"):
            self._world.tell(f"{user} {outcome} for `{shlex.join(run.words[:2])}`: {ended.last_line}")
        self.on_run(run)
        return ended

    # ------------------------------------------------------------------------------------------------------ releases

    async def go_live(self, user):
        """With two releases, so that there is a way back."""
        self._world.registry.publish(DATABASE_IMAGE, Database())
        key = await self._create_key(user, GOOD)
        for _ in range(2):
            self._commits.append(files := Files(self._built(schema=1), "password-0", key))
            await self._deploy(user, files, "--no-rehearse")
        if self._traits.follows_git:
            self._push(user, files, "the same files")
            await self.swarmctl(user, "stack", "follow", "--interval", POLL_INTERVAL, URL, STACK)
        if self._traits.follows_images:
            options = "--release", "--interval", IMAGE_INTERVAL, "--service", "web"
            await self.swarmctl(user, "stack", "follow-images", *options, STACK)

    async def release_good_build(self, user, schema=0):
        await self._release(user, image=self._built(schema=schema), setting=self._files.setting and GOOD)

    async def release_bad_build(self, user):
        await self.release_build(user, self._rng.choice(("crashes", "answers 500", "crashes later")))

    async def release_build(self, user, flaw):
        await self._release(user, image=(image := self._built(flaw)))
        return self._world.registry.program_of(image)

    async def release_bad_setting(self, user):
        await self._release(user, setting=BAD)

    async def release_mistyped_constraint(self, user):
        await self._release(user, constraint="node.labels.zoen==a")

    async def release_migration(self, user):
        await self.release_good_build(user, self._schema() + 1)

    async def release_cure(self, user):
        """Files that work, whatever has happened."""
        key = await self._create_key(user, GOOD)
        password = disk.read()["passwords"][-1] if (disk := self._site.disk("rows")) else self._files.password
        self._commits.append(cure := Files(self._built(), password, key, GOOD))
        await self._deploy(user, cure, "--no-rehearse")
        return self._world.registry.program_of(cure.image)

    async def revert(self, user):
        if len(self._commits) > 1:
            await self._release(user, **vars(self._commits[-2]))

    async def change_password(self, user):
        """The old password is revoked as soon as all web servers have the new one."""
        if (disk := self._site.disk("rows")) is None:
            return
        password = f"password-{next(self._numbers)}"
        disk.update(passwords=[*disk.read()["passwords"], password])
        await self._release(user, password=password)
        for _ in range(60):
            await asyncio.sleep(2)
            if {each.setup.password for each in self._site.web_servers()} == {password} and self._is_at_rest():
                self._world.tell(f"{user} revokes the passwords before {password}")
                passwords = disk.read()["passwords"]
                disk.update(passwords=passwords[passwords.index(password) :])
                return

    async def publish_image(self, user):
        """The tag that runs gets a new digest."""
        name, running = self._web().spec.task.container.image, self._history.changes[-1].setup.build
        build = replace(running, version=next(self._numbers), flaw=self._rng.choice(("", "", "crashes")))
        self._world.tell(f"{user} publishes {build} as {name}")
        self._world.registry.publish(name, build)

    async def deploy_broken_file(self, user):
        await self._deploy(user, replace(self._files, constraint="node.labels.zone"))

    async def _release(self, user, **changes):
        """Most changes also take back the mistakes of earlier ones."""
        sound = next(filter(self._is_sound, reversed(self._commits)), self._files)
        files = replace(sound if self._rng.random() < 0.8 else self._files, **changes)
        pairs = (f"{name}={value}" for name, value in vars(files).items() if value != vars(self._files)[name])
        differences = ", ".join(pairs) or "no change"
        self._commits.append(files)
        if self._traits.follows_git and (user != "eve" or self._rng.random() < 0.5):  # eve sometimes goes around Git
            self._push(user, files, differences)
        else:
            self._world.tell(f"{user} edits the files: {differences}")
            await self._deploy(user, files)

    def _push(self, user, files, subject):
        self._world.tell(f"{user} pushes {self._world.repository.push(self._project(files))[:7]}: {subject}")

    async def _deploy(self, user, files, *options):
        """The CI job runs `deploy || rollback`."""
        if self._rng.random() < 0.8 and self._traits.has_database and not options:
            options = ("--one-way",) * self._traits.is_rehearsed
        compose_file = self._project(files) / "compose.yaml"
        ended = await self.swarmctl(user, "stack", "deploy", "-c", compose_file, *options, STACK)
        if user == "ci" and ended.code:
            await self.swarmctl(user, "stack", "rollback", STACK)

    def _project(self, files):
        directory = self._world.directory / "projects" / hashlib.sha256(repr(files).encode()).hexdigest()[:6]
        files.write(directory, self._traits, len(self._world.hosts))
        return directory

    def _built(self, flaw="", schema=0):
        """Returns the name of the image."""
        build = Build(next(self._numbers), schema or self._schema(), flaw, self._traits)
        name = f"registry.test/web:v{build.version}"
        self._world.registry.publish(name, build)
        self._world.tell(f"  {build} has schema {build.schema}")
        return name

    def _schema(self):
        return max(each.schema for each in self._world.registry.programs.values() if isinstance(each, Build))

    # ----------------------------------------------------------------------------------------------------- incidents

    async def roll_back(self, user):
        await self.swarmctl(user, "stack", "rollback", *self._perhaps("--detach"), STACK)

    async def repair_by_hand(self, user):
        repairs = [("update", "--env-add", each) for each in (f"TUNING={next(self._numbers)}", f"SETTING={GOOD}")]
        await self.swarmctl(user, "service", *self._rng.choice([*repairs, ("rollback",)]), "--detach", WEB)

    async def scale(self, user):
        await self.swarmctl(user, "service", "scale", "--detach", f"{WEB}={self._rng.choice((1, 3, 4))}")

    async def rotate_key(self, user):
        """As with Docker: the user does not wait for the update before the old key is removed."""
        quality = self._rng.choice((GOOD, BAD))
        old = next(each.name for each in self._web().spec.task.container.secrets if each.name in self._keys)
        new = await self._create_key(user, quality)
        change = "--secret-rm", old, "--secret-add", f"source={new},target=key"
        if (await self.swarmctl(user, "service", "update", "--detach", *change, WEB)).code == 0:
            if quality == GOOD:
                self._commits = [replace(each, key=new) for each in self._commits]
            await self.swarmctl(user, "secret", "rm", old)

    async def remove_old_keys(self, user):
        stored = self._world.snapshot.table(kinds.SECRET)
        for name in [each for each in self._keys if each != self._files.key and stored.by_name(each)]:
            await self.swarmctl(user, "secret", "rm", name)

    async def approve(self, user):
        if waiting := self._history.waiting():
            await self.swarmctl(user, "stack", "approve", STACK, self._rng.choice(waiting).request)

    async def resume(self, user):
        if any(each.spec.paused for each in self._world.snapshot.table(kinds.SOURCE)):
            await self.swarmctl(user, "source", "resume", STACK)

    async def findings(self):
        """Those of `status`, as JSON. Empty if no manager answers."""
        ended = await self._world.swarmctl("monitor", "status", "--format", "json")
        return json.loads(ended.output)["findings"] if ended.output.startswith("{") else []

    async def follow_advice(self, user):
        """Runs one command that `status` advises for the shop. Returns its finding, or None."""
        advised = [(each, command_in(each.get("advice", ""), "NODE")) for each in await self.findings()]
        advised = [(finding, words) for finding, words in advised if words.startswith(("service", "source", "stack"))]
        if not advised:
            return None
        finding, command = self._rng.choice(advised)
        self._world.tell(f"status says: {finding['name']} {finding['problem']}; {finding['advice']}")
        await self.swarmctl(user, *shlex.split(command))
        return finding

    async def _create_key(self, user, quality):
        self._keys.append(name := f"key-{next(self._numbers)}")
        await self.swarmctl(user, "secret", "create", name, "-", stdin=f"{name} ({quality})")
        return name

    @property
    def _files(self):
        return self._commits[-1]

    def _is_sound(self, files):
        return not (files.constraint or files.setting == BAD or self._world.registry.program_of(files.image).flaw)

    def _web(self):
        return self._world.snapshot.services.by_name(WEB)

    def _is_at_rest(self):
        return self._site.serves and not self._history.unfinished()

    def _perhaps(self, flag):
        return [flag] if self._rng.random() < 0.5 else []
