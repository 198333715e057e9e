"""What the user wants to build, and how that becomes the node's options and the client's offer."""

import itertools
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Literal, NamedTuple
lazy import subprocess
lazy import tempfile

from swarm.basics.errors import FailedPrecondition, InvalidArgument, MissingInput, SwarmError
from swarm.builds.limits import MAX_DOCKERFILE_BYTES, MAX_SECRET_BYTES
from swarm.builds.patterns import Ignored, ignore_file_names, read_ignore_file
from swarm.builds.urls import is_url
from swarm.text.escaping import as_text
from swarm.v1.builds_pb2 import BuildOptions
lazy from swarm.specs.images.registries import registry_name
lazy from swarm.v1.types_pb2 import LoginSpec

from orchestrator.cli.formatting import output
from orchestrator.cli.images.transfers import CHUNK, chunks
from orchestrator.client.builds.directories import ContextDirectory
from orchestrator.client.builds.solving import Offer
lazy from orchestrator.cli.images.credentials import own_login

STDIN = "-"
IMAGE = "docker-image://"
DOCKERFILES = ("Containerfile", "Dockerfile")
_COMPRESSED = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd")  # gzip, bzip2, xz, zstd
_TAR_MAGIC = slice(257, 262)


class Export(NamedTuple):
    """Where the result's files go."""

    type: Literal["local", "tar"]
    destination: str


@dataclass(frozen=True)
class ImageBuild:
    options: BuildOptions  # without the Dockerfile and the contexts
    context: str  # a directory, a URL or STDIN
    file: str = ""  # the Dockerfile's path; inside the context if that is a URL or an archive
    text: bytes | None = None  # the Dockerfile, instead of `file`
    contexts: Mapping[str, str] = field(default_factory=dict)  # by name: directories, URLs and images
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    ssh: Mapping[str, Sequence[str]] = field(default_factory=dict)  # by id: a socket, keys, or none for SSH_AUTH_SOCK
    output: Export | None = None
    project: str = ""  # the stack or image whose checkouts share the node's copy of the context, whatever their times

    def of_project(self, name: str) -> ImageBuild:
        """Lets the build reuse the files of earlier checkouts, unless it uses no cache."""
        return self if self.options.no_cache else replace(self, project=name)


@contextmanager
def prepared(build: ImageBuild) -> Iterator[tuple[BuildOptions, Offer]]:
    """Reads the Dockerfile and the ignore files, and finds the SSH agents. Raises SwarmError."""
    options = BuildOptions()
    options.CopyFrom(build.options)
    options.file, options.ignore_times = as_text(build.file), bool(build.project)
    directories: dict[str, ContextDirectory | None] = {}
    archive: Iterator[bytes] = iter(())
    text, dockerfile = build.text, ""
    if is_url(build.context):
        options.contexts[""] = build.context
    elif build.context != STDIN:
        root = _existing(build.context)
        if text is None:
            found = find_dockerfile(root, build.file)
            text, dockerfile = read_limited(found, MAX_DOCKERFILE_BYTES), str(found.absolute())
            options.file = as_text(str(found.relative_to(root) if found.is_relative_to(root) else found))
        directories[""] = context_directory(root, dockerfile)
    elif _is_archive(start := sys.stdin.buffer.read(CHUNK)):
        options.contexts[""] = "archive:"
        archive = itertools.chain([start], chunks(sys.stdin.buffer))
    elif build.file:
        raise InvalidArgument("standard input is not a tar archive, so it is the Dockerfile; leave out --file")
    else:
        text, directories[""] = start + sys.stdin.buffer.read(MAX_DOCKERFILE_BYTES), None
    if text is not None:
        options.file = options.file or "Dockerfile"
        options.dockerfile = _checked(text, options.file)
    options.contexts.update({name: source for name, source in build.contexts.items() if _is_remote(name, source)})
    local = {name: source for name, source in build.contexts.items() if name not in options.contexts}
    directories |= {name: context_directory(_existing(source), "") for name, source in local.items()}
    for name, directory in directories.items():
        options.contexts[name] = f"client:{_key(directory, dockerfile, build.project)}"
    for name, secret in build.secrets.items():
        if len(secret) > MAX_SECRET_BYTES:
            raise InvalidArgument(f"the secret {name!r} is larger than {MAX_SECRET_BYTES >> 10} KiB")
    with ExitStack() as stack:
        agents = {name: stack.enter_context(_ssh_agent(name, paths)) for name, paths in build.ssh.items()}
        yield options, Offer(directories, archive, build.secrets, agents, _login)


def _is_remote(name: str, source: str) -> bool:
    if source.startswith(IMAGE) or is_url(source):
        return True
    if "://" in source:
        raise InvalidArgument(f"the build context {name!r} must be a directory, a URL or {IMAGE}IMAGE, not {source}")
    return False


def _is_archive(start: bytes) -> bool:
    return start.startswith(_COMPRESSED) or start[_TAR_MAGIC] == b"ustar"


def _existing(directory: str) -> Path:
    if not directory or not Path(directory).is_dir():
        raise InvalidArgument(f"{directory} is not a directory; name the one with the files to build from")
    return Path(directory)


def find_dockerfile(root: Path, named: str) -> Path:
    """Finds the Dockerfile of a context.

    A `named` file is looked for in the current directory, then in the context. Raises InvalidArgument."""
    for candidate in (Path(named), root / named) if named else (root / name for name in DOCKERFILES):
        if candidate.exists() and not candidate.is_dir():  # it may be a pipe, as of `<(…)`
            return candidate
    if named:
        raise InvalidArgument(f"--file {named} does not exist")
    raise InvalidArgument(f"{root} has neither a {' nor a '.join(DOCKERFILES)}; name the build file with --file")


def read_limited(path: Path, limit: int) -> bytes:
    """The file's content, but at most one byte more than `limit`. Raises InvalidArgument."""
    try:
        with path.open("rb") as file:
            return file.read(limit + 1)
    except OSError as error:
        raise MissingInput(f"{path} cannot be read: {error.strerror}") from error


def _checked(dockerfile: bytes, name: str) -> bytes:
    if not dockerfile:
        raise InvalidArgument(f"{name} is empty; a build begins with FROM")
    if len(dockerfile) > MAX_DOCKERFILE_BYTES:
        raise InvalidArgument(f"{name} is larger than {MAX_DOCKERFILE_BYTES >> 20} MiB; COPY long texts from files")
    return dockerfile


def context_directory(root: Path, dockerfile: str) -> ContextDirectory:
    """A build's context with its ignore file. `dockerfile` is an absolute path, or empty."""
    for name in ignore_file_names(dockerfile)[0 if dockerfile else 1 :]:
        if (root / name).is_file():
            return ContextDirectory(root, Ignored(read_ignore_file((root / name).read_bytes())))
    return ContextDirectory(root, Ignored([]))


def _key(directory: ContextDirectory | None, dockerfile: str, project: str) -> str:
    """The key of the node's copy of a build context.

    Each Dockerfile of a directory gets its own copy on the node, because it uses other files.

    Copies share files if their keys are equal up to the last colon."""
    if directory is None:
        return "empty"
    owner, root = os.uname().nodename, directory.root.resolve()
    if project:  # each job of a CI system may have another host name and directory
        owner, root = f"project {project}", _in_checkout(root)
        dockerfile = dockerfile and str(_in_checkout(Path(dockerfile)))
    return as_text(f"{owner}:{root}:{dockerfile.replace(':', '_')}")


def _in_checkout(path: Path) -> Path:
    """The path relative to the top of its outermost Git checkout, if it is in one."""
    tops = [each for each in (path, *path.parents) if os.path.lexists(each / ".git")]
    return path.relative_to(tops[-1]) if tops else path


def _login(registry: str) -> LoginSpec | None:
    """The user's own credentials for a registry, if there are any.

    Many images need no credentials. So if they cannot be read, the build continues."""
    try:
        return own_login(registry_name(registry))
    except SwarmError as error:
        output.note(f"Warning: {error}")
        return None


@contextmanager
def _ssh_agent(name: str, paths: Sequence[str]) -> Iterator[str]:
    """Yields the socket of an agent. For key files, it starts an agent that has only these."""
    if not paths and not os.environ.get("SSH_AUTH_SOCK"):
        raise InvalidArgument(f"ssh {name!r}: SSH_AUTH_SOCK is not set; start ssh-agent, or write {name}=KEY-FILE")
    found = [Path(path).expanduser().absolute() for path in paths or [os.environ["SSH_AUTH_SOCK"]]]
    if len(found) == 1 and found[0].is_socket():
        yield str(found[0])
        return
    for path in found:
        if not path.is_file():
            raise InvalidArgument(f"ssh {name!r}: {path} is neither a key file nor the only socket of an agent")
    with tempfile.TemporaryDirectory(prefix="swarm-ssh-") as directory:
        # The agent exits after its command, and `cat` exits when this process does, even if that is killed.
        script = 'trap \'kill "$SSH_AGENT_PID"\' EXIT; ssh-add -q "$@" 2>&1 </dev/null && echo && cat'
        words = ["ssh-agent", "-a", f"{directory}/agent", "sh", "-c", script, "sh", *map(str, found)]
        try:
            agent = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        except FileNotFoundError:
            raise FailedPrecondition(f"ssh {name!r}: key files need the program ssh-agent; install OpenSSH") from None
        with agent:
            said = agent.stdout.readline() if agent.stdout else b""
            if said != b"\n":
                reason = said.decode(errors="replace").strip(" @\r\n") or "check its permissions and passphrase"
                raise InvalidArgument(f"ssh {name!r}: ssh-add cannot use {', '.join(paths)}: {reason}")
            yield f"{directory}/agent"
