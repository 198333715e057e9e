"""The settings of scheduled backups: their target, their secret, and how many are kept. Pure."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.specs.scheduling.schedules import Cron
from swarm.specs.syntax.checks import check_text, refuse
from swarm.specs.syntax.env_files import Value, secret_entries
from swarm.specs.syntax.quantities import count
from swarm.text.advice import is_plain_name, swarmctl
from swarm.text.decoding import decoded, unix_lines
from swarm.v1.types_pb2 import BackupPlan, BackupStatus, ReadBack, Volume

SCHEDULE = "@daily"
KEEP = {"last": 3, "daily": 7, "weekly": 4, "monthly": 6}
WRONG_PASSWORD = "wrong password"  # in restic's error output
MAX_KEPT = 100_000
SFTP = re.compile(r"sftp://(?P<user>\w[\w.-]*)@(?P<host>\w[\w.-]*)(:(?P<port>[0-9]{1,5}))?(?P<path>/.*)", re.ASCII)
_S3 = re.compile(r"s3:(https?://)?\w[\w.-]*(:[0-9]{1,5})?/\w[\w./-]*", re.ASCII)
_PRIVATE_KEY = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----", re.DOTALL)
_S3_KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
# Other variables could make restic run programs.
_KEYS = ("RESTIC_PASSWORD", *_S3_KEYS, "AWS_DEFAULT_REGION", "SSH_HOST_KEY")


class Credentials(NamedTuple):
    """The content of a plan's secret."""

    variables: Mapping[str, str]
    private_key: str  # for sftp
    password: str  # for a new repository. Bytes that are not UTF-8 are escaped as in `os.environ`
    # One of these opens the repository. Releases up to feature level 5 took quotes and comments for a part of the password,
    # and those up to level 10 replaced bytes that are not UTF-8.
    passwords: tuple[str, ...]


def check_plan(plan: BackupPlan) -> None:
    """Raises InvalidArgument if a plan of backups is invalid.

    The message never repeats the target, because a wrong one may contain a password."""
    check_text("backups.target", plan.target)
    if not (plan.target.startswith("/") or _S3.fullmatch(plan.target) or SFTP.fullmatch(plan.target)):
        raise refuse("backups.target", "write /DIRECTORY, s3:https://HOST/BUCKET or sftp://USER@HOST/DIRECTORY")
    if not plan.secret:
        raise refuse("backups.secret", "name a secret with a line RESTIC_PASSWORD=…, as in --backup-secret NAME")
    Cron().check("backups.schedule", plan.schedule or SCHEDULE)


def set_keep(plan: BackupPlan, text: str, where: str) -> None:
    """Sets the retention from a value like `daily=7,weekly=4`. Raises InvalidArgument."""
    numbers = dict.fromkeys(KEEP, 0)
    for part in text.split(","):
        key, _, value = part.strip().partition("=")
        if key not in KEEP:
            raise InvalidArgument(f"{where} {part!r} is not known; write some of last=3,daily=7,weekly=4,monthly=6")
        numbers[key] = count(value, f"{where} {key}", MAX_KEPT)
    if not any(numbers.values()):
        raise InvalidArgument(f"{where} {text!r} would keep no backup; write at least last=1")
    for key, number in numbers.items():
        setattr(plan, f"keep_{key}", number)


def kept(plan: BackupPlan) -> Mapping[str, int]:
    """How many backups of each kind are kept."""
    return {key: number for key in KEEP if (number := getattr(plan, f"keep_{key}"))} or KEEP


def has_images(plan: BackupPlan) -> bool:
    """Whether backups of the swarm's state include its own images."""
    return plan.images or not plan.without_images


def credentials(plan: BackupPlan, secret: bytes) -> Credentials:
    """Reads lines KEY=VALUE and a private key. Raises InvalidArgument, whose message shows nothing of the content."""
    name = f'secret "{plan.secret}"'
    text = unix_lines(decoded(secret, name, "replace"))  # as in earlier releases, whose repositories must open
    values = _values(_without_private_key(text), name)
    scheme = plan.target.partition(":")[0]
    for key in ("RESTIC_PASSWORD", *{"s3": _S3_KEYS, "sftp": ("SSH_HOST_KEY",)}.get(scheme, ())):
        if key not in values or not values[key].written:
            raise InvalidArgument(f"{name} needs a line {key}=… for backups to {plan.target}")
    private_key = _PRIVATE_KEY.search(text)
    if scheme == "sftp" and private_key is None:
        raise InvalidArgument(f"{name} needs a private SSH key for backups to {plan.target}; append the key's file")
    variables = {key: value.text for key, value in values.items()}
    password, replaced = _exact_password(secret), values["RESTIC_PASSWORD"]
    passwords = tuple(dict.fromkeys(filter(None, (password, replaced.text, replaced.written))))
    return Credentials(variables, f"{private_key[0]}\n" if private_key else "", password, passwords)


def check_encoding(name: str, secret: bytes) -> None:
    """Raises InvalidArgument if a secret that backups begin to use has a password that users could not type again."""
    try:
        decoded(secret, f'secret "{name}"')
    except InvalidArgument as error:
        raise InvalidArgument(
            f"{error}. If it must open backups of an earlier release, write \ufffd (U+FFFD) for each invalid byte"
        ) from None


def _without_private_key(text: str) -> str:
    """Blanks out a private key, so that the other lines keep their numbers."""
    return _PRIVATE_KEY.sub(lambda key: "\n" * key[0].count("\n"), text)


def _exact_password(secret: bytes) -> str:
    """The secret's restic password, byte for byte. Empty if the secret is broken UTF-16, which has no exact reading."""
    try:
        text = decoded(secret, "the secret", "surrogateescape")
        found = {key: value.text for _, key, value in secret_entries(_without_private_key(text))}
    except InvalidArgument:
        return ""
    return found["RESTIC_PASSWORD"]


def _values(text: str, name: str) -> dict[str, Value]:
    advice = f"write lines KEY=VALUE, such as RESTIC_PASSWORD=…; possible keys: {', '.join(_KEYS)}"
    try:
        found = list(secret_entries(text))
    except InvalidArgument as error:
        raise InvalidArgument(f"{name}: {error}; {advice}") from None
    for number, key, value in found:
        if key not in _KEYS:
            raise InvalidArgument(f"{name}: line {number} has an unknown key; {advice}")
        if not (value.text.isprintable() or value.written.isprintable()):
            raise InvalidArgument(
                f"{name}: line {number} has an invisible character, such as a no-break space; type it again"
            )
    return {key: value for _, key, value in found}


def read_back_of(status: BackupStatus, target: str) -> ReadBack:
    """How far the repository at a target has been read back."""
    target = target.rstrip("/")
    return next((each for each in status.read_backs if each.target == target), ReadBack(target=target))


class LeftBehind(NamedTuple):
    problem: str
    advice: str


def left_behind(volume: Volume, node: str) -> LeftBehind | None:
    """What to say if the newest backup is in a directory, and another node than `node` (an id or a name) made it.

    The managers do not know whether both nodes mount the same directory."""
    status, target, name = volume.backup, volume.spec.backups.target, volume.spec.name
    there = status.node_name
    if not (target.startswith("/") and status.stored_in == target and there) or node in (status.node_id, there):
        return None
    there = there if is_plain_name(there) else status.node_id
    return LeftBehind(
        f"its backups stayed behind on {there}, unless the nodes share {target}",
        f"copy {target.rstrip('/')}/volumes/{name} from {there} to the same place on the volume's node, or mount {target} "
        f"on both; then: {swarmctl('volume backups --now {}', name)}; "
        f"to list them where they are: {swarmctl('volume backups --node {} {}', status.node_id, name)}",
    )
