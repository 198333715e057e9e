"""Checks out a Git repository, for a build context or for ADD.

`git` runs without the host's configuration, keys and hooks, and may use only network protocols. So a repository and its
submodules can neither read the host's files nor run commands. Credentials reach it only through its environment.
"""

import asyncio
import os
import re
import shlex
import shutil
import stat
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted
from swarm.builds import urls
from swarm.builds.patterns import clean, walk
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.process import Completed, run

from agent.host.disk import MAKE_ROOM, make_room
from agent.images.build.client import BuildClient
from agent.images.build.files import authorization
from agent.images.build.files.roots import file_errors, resolve
from agent.images.build.files.threads import Checkpoint, in_thread
from agent.images.build.graph import Git

TIMEOUT = 1800.0  # seconds for each git command
_IDLE_SECONDS = 60
_ROOM_CHECK_SECONDS = 1.0
_COMMIT = re.compile("[0-9a-f]{7,40}")
_INHERITED = re.compile("PATH|GIT_SSL_CAINFO|(?i:(https?|all|no)_proxy)")
_CHATTER = ("hint:", "warning:", "Cloning into")
_PARAMETERS = ("ref", "branch", "tag", "subdir", "checksum", "commit", "keep-git-dir", "submodules")


@dataclass(frozen=True)
class _Address:
    remote: str  # may contain credentials
    ref: str
    directory: str
    checksum: str
    keep_git_directory: bool
    submodules: bool

    def __str__(self) -> str:
        return urls.without_credentials(self.remote)


async def checkout(source: Git, directory: Path, client: BuildClient) -> Path:
    """Returns the checked-out files, below the empty `directory`. Raises SwarmError."""
    address = _parse(source)
    if shutil.which("git") is None:
        raise FailedPrecondition(f"{address} is a Git repository, but this node has no `git`; install that package")
    over_ssh = not urls.is_http(address.remote) and not address.remote.startswith("git://")
    tree = directory / "tree"
    async with client.ssh_agent("default") if over_ssh else nullcontext() as agent:
        if over_ssh and agent is None:
            raise FailedPrecondition(f"{address} needs your SSH agent; build with --ssh default")
        with file_errors([tree]):
            tree.mkdir()
            environment = _environment(directory, agent, await _http_settings(address, client), os.environ)
            await _Repository(address, tree, environment).check_out()
            await in_thread(partial(_normalize, tree, address.keep_git_directory and not address.directory))
            wanted = resolve(tree, address.directory)
            if not wanted.is_dir():
                raise NotFound(f'{address} has no directory "{address.directory}"')
    return wanted


def _parse(source: Git) -> _Address:
    """Reads `URL#REF:DIRECTORY` and `URL?ref=REF&subdir=DIRECTORY`."""
    rest, _, fragment = source.url.partition("#")
    remote, _, query = rest.partition("?")
    ref, _, directory = fragment.partition(":")
    given = dict(parse_qsl(query, keep_blank_values=True))
    if "\0" in source.url or not (urls.is_git(remote) or urls.is_http(remote)):
        raise InvalidArgument(f"{urls.without_credentials(remote)!r} is not the URL of a Git repository")
    if not given.keys() <= set(_PARAMETERS):
        raise InvalidArgument(
            f"the URL of {urls.without_credentials(remote)} has an unknown parameter; use {', '.join(_PARAMETERS)}"
        )
    for name, prefix in (("ref", ""), ("branch", "refs/heads/"), ("tag", "refs/tags/")):
        if given.get(name):
            if ref:
                raise InvalidArgument(f"the URL of {urls.without_credentials(remote)} names two references; keep one")
            ref = prefix + given[name].removeprefix(prefix)
    return _Address(
        remote,
        ref or "HEAD",
        clean(directory or given.get("subdir", "")),
        (source.checksum or given.get("checksum") or given.get("commit", "")).lower(),
        source.keep_git_directory or given.get("keep-git-dir", "false") not in ("false", "0"),
        given.get("submodules") not in ("false", "0"),
    )


async def _http_settings(address: _Address, client: BuildClient) -> dict[str, str]:
    try:
        header = await authorization.for_git(address.remote, client) if urls.is_http(address.remote) else ""
    except ValueError:
        raise InvalidArgument(f"{address} is not a valid URL") from None
    return {f"http.{authorization.origin(address.remote)}/.extraHeader": f"Authorization: {header}"} if header else {}


def _environment(
    home: Path, agent: Path | None, http_settings: Mapping[str, str], host: Mapping[str, str]
) -> dict[str, str]:
    settings = {
        "core.hooksPath": os.devnull,
        "core.logAllRefUpdates": "false",
        "gc.auto": "0",
        "maintenance.auto": "false",
        "http.lowSpeedLimit": "1",
        "http.lowSpeedTime": str(_IDLE_SECONDS),
        **http_settings,
    }
    # Like Docker, accept the key of any server, unless the node's /etc/ssh/ssh_known_hosts has another one for it.
    ssh_options = [
        "BatchMode=yes",
        "IdentityFile=none",
        "StrictHostKeyChecking=accept-new",
        f"UserKnownHostsFile={os.devnull}",
        f"ConnectTimeout={_IDLE_SECONDS}",
        f"ServerAliveInterval={_IDLE_SECONDS // 3}",
        "LogLevel=ERROR",
    ]
    environment = {name: value for name, value in host.items() if _INHERITED.fullmatch(name)} | {
        "HOME": str(home),
        "LC_ALL": "C",
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_ATTR_NOSYSTEM": "1",
        "GIT_TEMPLATE_DIR": "",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_ALLOW_PROTOCOL": "http:https:git:ssh",
        "GIT_SSH_COMMAND": shlex.join(["ssh", "-F", os.devnull, *(f"-o{option}" for option in ssh_options)]),
        "GIT_CONFIG_COUNT": str(len(settings)),
    }
    for number, (key, value) in enumerate(settings.items()):
        environment |= {f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value}
    if "SSL_CERT_FILE" in host:
        environment.setdefault("GIT_SSL_CAINFO", host["SSL_CERT_FILE"])
    return environment | ({"SSH_AUTH_SOCK": str(agent)} if agent else {})


@dataclass(frozen=True)
class _Repository:
    address: _Address
    tree: Path
    environment: Mapping[str, str]

    async def check_out(self) -> None:
        await self._git("init", "--quiet", "--initial-branch=master")
        await self._git("remote", "add", "--", "origin", str(self.address))
        revision = await self._fetch()
        found = await self._git("rev-parse", revision, f"{revision}^{{commit}}", check=False)
        if found.exit_code != 0:
            raise self._no_such_ref()
        named, commit = found.text.split()  # they differ for an annotated tag
        if not commit.startswith(self.address.checksum) and not named.startswith(self.address.checksum):
            raise FailedPrecondition(
                f"{self.address} is at commit {commit}, but the checksum expects {self.address.checksum}"
            )
        await self._git("checkout", "--quiet", "--detach", commit)
        if self.address.submodules and (self.tree / ".gitmodules").is_file():
            await self._shallow("submodule", "update", "--quiet", "--init", "--recursive")
        if self.address.keep_git_directory:  # an index without file times, so that later steps stay cached
            (self.tree / ".git/index").unlink(missing_ok=True)
            await self._git("read-tree", "HEAD")

    async def _fetch(self) -> str:
        """Returns the name that the wanted revision has here."""
        ref, fetch = self.address.ref, ("fetch", "--quiet", "--no-tags", "--no-write-fetch-head", "--update-head-ok")
        listed = (await self._git("ls-remote", "--", "origin", ref)).text.split()[1::2]
        name = next(
            (each for each in (ref, f"refs/heads/{ref}", f"refs/tags/{ref}", f"refs/{ref}") if each in listed), ""
        )
        if name:
            local = "refs/remotes/origin/HEAD" if name == "HEAD" else name
            await self._shallow(*fetch, "origin", f"+{name}:{local}")
            return local
        if not _COMMIT.fullmatch(ref):
            raise self._no_such_ref()
        if (await self._git(*fetch, "--depth=1", "origin", ref, check=False)).exit_code != 0:
            await self._git(*fetch, "--tags", "origin")  # the id is abbreviated, or the server offers only references
        return ref

    async def _shallow(self, *arguments: str) -> None:
        """Runs a Git command without fetching the history, if the server supports that."""
        done = await self._git(*arguments, "--depth=1", check=False)
        if done.exit_code != 0:
            if "shallow" not in done.complaint:
                raise self._failure(done)
            await self._git(*arguments)

    async def _git(self, *arguments: str, check: bool = True) -> Completed:
        running = asyncio.create_task(
            run(
                ["git", *arguments],
                timeout=TIMEOUT,
                check=False,
                env=self.environment,
                inherit_env=False,
                cwd=self.tree,
            )
        )
        try:
            while not running.done():
                await make_room(self.tree)
                await asyncio.wait({running}, timeout=_ROOM_CHECK_SECONDS)
            done = running.result()
        except DeadlineExceeded as error:
            raise DeadlineExceeded(f"{self.address} was not fetched within {TIMEOUT:g} s") from error
        finally:
            await cancel_and_wait(running)
        if check and done.exit_code != 0:
            raise self._failure(done)
        return done

    def _failure(self, done: Completed) -> ResourceExhausted | FailedPrecondition:
        printed = urls.without_credentials(done.stderr.decode(errors="replace"))
        if "No space left on device" in printed:
            return ResourceExhausted(f"the disk of this node is full; {MAKE_ROOM}")
        if "could not read Username" in printed or "Authentication failed" in printed:
            reason = "the server wants valid credentials; check the URL, or pass a token as the secret GIT_AUTH_TOKEN"
        else:
            lines = [line for line in printed.splitlines() if line and not line.startswith(_CHATTER)]
            reason = re.sub("^(fatal|error): ", "", lines[0][:300]) if lines else f"git exited with {done.exit_code}"
        return FailedPrecondition(f"{self.address} cannot be fetched: {reason}")

    def _no_such_ref(self) -> NotFound:
        return NotFound(f'{self.address} has no branch, tag or commit "{self.address.ref}"')


def _normalize(tree: Path, keep_git_directory: bool, checkpoint: Checkpoint) -> None:
    """Removes Git's own files, and the effect of the daemon's umask."""
    if not keep_git_directory:
        shutil.rmtree(tree / ".git")
    tree.chmod(0o755)
    for name, status in walk(str(tree)):
        checkpoint()
        if not keep_git_directory and name.endswith("/.git"):  # of a submodule
            (tree / name).unlink()
        elif not stat.S_ISLNK(status.st_mode):
            (tree / name).chmod(0o755 if status.st_mode & stat.S_IXUSR else 0o644)
