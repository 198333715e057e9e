"""Runs Git and ssh with the credentials of a repository, and explains their failures."""

import base64
import os
import re
import signal
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

from orchestrator.features.delivery.sources.confined.limits import MAX_FILE_BYTES

KNOWN_HOSTS, _KEY, _CA = (Path("/tmp", name) for name in ("known_hosts", "key", "ca.pem"))
SYSTEM_CAS = Path("/etc/ssl/certs/ca-certificates.crt")
_NO_SPACE = re.compile(b"^(?!remote:).*(No space left on device|unable to write file)", re.MULTILINE)
_CHATTER = (
    "hint:", "warning:", "Warning:", "fatal: Could not read from remote", "Please make sure you have",
    "and the repository exists",
)  # fmt: skip
_REASONS = {
    "Host key verification failed": "its ssh host key is not the pinned one; pin a new key with `source update --known-hosts`",
    "Permission denied (": "it refuses the ssh key; add the public key to the repository's deploy keys",
    "could not read Username": "it requires a login; give --username and --password-stdin to `source update`",
    "Authentication failed for": "it refuses the credentials; give new ones with `source update --password-stdin`",
    "certificate verif": "its TLS certificate is not trusted; give its CA with --ca-file",
}


class RepositoryUnreadable(Exception):
    """The repository cannot be read now. The message says why."""


class CommitRefused(Exception):
    """A commit can never be checked out. The message says why."""


class CommitTooLarge(CommitRefused):
    def __init__(self) -> None:
        super().__init__(
            f"it exceeds the size limit of {MAX_FILE_BYTES >> 20} MiB for a commit, packed and checked out together "
            "(each file takes at least 4 KiB); remove files, or follow one directory with --path"
        )


class Credentials(NamedTuple):
    ssh: list[str]  # the command
    headers: dict[str, str]
    ca_file: Path


def configure_git(job: dict[str, Any]) -> Credentials:
    """Sets up Git and ssh with the credentials in `job`. Returns the ssh command, HTTP headers and CA file for other clients.

    It writes the keys to /tmp, and puts Git's settings into the environment of this process."""
    for path, text in ((_KEY, job["ssh_key"]), (KNOWN_HOSTS, job["known_hosts"]), (_CA, job["ca_pem"])):
        path.touch(0o600)
        path.write_text(text and f"{text}\n")
    checking, headers = "yes" if job["known_hosts"] else "accept-new", {}
    settings = {
        "core.sshCommand": f"ssh -F /dev/null -i {_KEY} -oBatchMode=yes -oIdentitiesOnly=yes -oLogLevel=ERROR "
        f"-oUserKnownHostsFile={KNOWN_HOSTS} -oStrictHostKeyChecking={checking} -oUpdateHostKeys=no",
        "ssh.variant": "ssh",
        "core.hooksPath": os.devnull,
        "core.bigFileThreshold": "32m",  # larger files are streamed
        "fetch.unpackLimit": "1",
        "maintenance.auto": "false",
        "pack.threads": "1",
    }
    if job["ca_pem"]:
        settings["http.sslCAInfo"] = str(_CA)
    if job["password"]:
        login = base64.b64encode(f"{job['username'] or 'git'}:{job['password']}".encode()).decode()
        headers["Authorization"] = f"Basic {login}"
        settings["http.extraHeader"] = f"Authorization: Basic {login}"
        # Git prints the text of a 401 only after it has tried a helper's answer. The header overrides that answer.
        settings["credential.helper"] = "!echo username=-; echo password=-; :"
    os.environ.update(GIT_ALLOW_PROTOCOL="https:ssh", GIT_TERMINAL_PROMPT="0", GIT_TEMPLATE_DIR="", LC_ALL="C")
    os.environ.update(GIT_LITERAL_PATHSPECS="1", GIT_CONFIG_COUNT=str(len(settings)))
    for number, (key, value) in enumerate(settings.items()):
        os.environ.update({f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value})
    return Credentials(settings["core.sshCommand"].split(), headers, _CA if job["ca_pem"] else SYSTEM_CAS)


def run(*command: str) -> str:
    """Runs a command, and returns its output.

    Raises CommitTooLarge if the command fails for lack of space, and RepositoryUnreadable for any other failure."""
    try:
        done = subprocess.run(command, capture_output=True, check=False)
    except FileNotFoundError:
        raise RepositoryUnreadable(f"the leader's host has no `{command[0]}`; install it on all managers") from None
    if done.returncode == 0:
        return os.fsdecode(done.stdout)
    if done.returncode == -signal.SIGXFSZ or _NO_SPACE.search(done.stderr) or not free_bytes():
        raise CommitTooLarge
    raise RepositoryUnreadable(
        explain_git_error(done.stderr.decode(errors="replace")) or f"{command[0]} exited with code {done.returncode}"
    )


def free_bytes() -> int:
    space = os.statvfs(os.curdir)
    return space.f_bavail * space.f_frsize if space.f_favail else 0


def explain_git_error(printed: str) -> str:
    """Turns the error output of Git into one message: our advice or Git's own error, and then what the server said.

    Over ssh, the server's lines lack the prefix `remote:`, so they are treated as Git's own."""
    lines = [line for line in printed.splitlines() if not line.startswith(_CHATTER)]
    said = " ".join(line.removeprefix("remote:").strip(" =") for line in lines if line.startswith("remote:")).strip()
    others = " ".join(re.sub("^(fatal|error): ", "", line) for line in lines if not line.startswith("remote:")).strip()
    reason = next((reason for sign, reason in _REASONS.items() if sign in others), others)
    return "; ".join(filter(None, (reason, said and f"the server says: {said}")))
