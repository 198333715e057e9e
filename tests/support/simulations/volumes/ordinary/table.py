"""What a user may expect of a program after reading the manual's "Rules for data". It uses no code of the product.

The simulation's checks ask only this module, so they do not share the product's mistakes.
"""

from enum import Enum, auto
from fnmatch import fnmatchcase
from pathlib import PurePosixPath

from tests.support.simulations.volumes.ordinary.programs import BIND_MOUNTS, OF_IMAGE, WITH_COPIES, Program, Storage

STANDARD_PORTS = (
    1433, 1521, 1883, 2181, 2379, 3306, 4222, 5432, 5672, 5984, 6379, 7687, 9042, 9092, 9200, 11211, 11300, 26257, 27017,
)  # fmt: skip
SYSTEM_OF_CONTAINER = ("/dev", "/proc", "/run", "/sys", "/var/lock", "/var/log", "/var/run")
SYSTEM_OF_HOST = ("/dev", "/proc", "/run", "/sys", "/var/log", "/var/run", "/etc")
DIRECTORIES_WITHOUT_DATA = {"cache", ".cache", "__pycache__", "log", "logs", "session", "sessions", "temp", "tmp"}
FILES_WITHOUT_DATA = ("*.log", "*_log", "*.log.[0-9]*", "*.log-[0-9]*", "*.pid", "*.lock", "lock", "LOCK", "sess_*")
UNNAMED = (*OF_IMAGE, *BIND_MOUNTS, Storage.PROJECT)


class Role(Enum):
    DATABASE = auto()
    APPLICATION = auto()
    UNDECLARED = auto()


def role(program: Program, *, has_opened: bool = True) -> Role:
    """`has_opened`: a node has seen the open port of one of its service's tasks."""
    if program.label is False:
        return Role.APPLICATION
    has_port = program.port in STANDARD_PORTS and (has_opened or program.is_published or program.is_exposed)
    mounts = (path for path, storage in program.paths.items() if storage is not Storage.PROJECT)
    if (program.label or has_port) and not all(_is_of_system(program, path) for path in mounts):
        return Role.DATABASE
    return Role.APPLICATION if program.domain else Role.UNDECLARED


def _is_of_system(program: Program, path: str) -> bool:
    if any(map(PurePosixPath(path).is_relative_to, SYSTEM_OF_CONTAINER)):
        return True
    on_host = PurePosixPath(program.parents.get(path, "/srv"))
    return any(map(on_host.is_relative_to, SYSTEM_OF_HOST)) and not on_host.is_relative_to("/etc/letsencrypt")


def is_cache_volume(program: Program, path: str, *, has_opened: bool = True) -> bool:
    is_plain = program.paths[path] in (Storage.VOLUME, Storage.SLOT_VOLUME)
    is_database = role(program, has_opened=has_opened) is Role.DATABASE
    return is_plain and bool({"cache", ".cache"} & set(path.split("/"))) and not is_database


def is_data(program: Program, path: str, name: str) -> bool:
    """Whether the file that the program writes to its mount at `path` is data."""
    if program.paths[path] not in UNNAMED:
        return not is_cache_volume(program, path)
    file = PurePosixPath(path, name)
    if _is_of_system(program, path) or file.suffix == ".sock":
        return False
    if role(program) is Role.DATABASE or (file.suffix == ".log" and file.stem.isdigit()):
        return True
    is_below = DIRECTORIES_WITHOUT_DATA & set(file.parent.parts)
    return not is_below and not any(fnmatchcase(file.name, pattern) for pattern in FILES_WITHOUT_DATA)


def paths_with_data(program: Program) -> list[str]:
    return [path for path in program.paths if any(is_data(program, path, name) for name in program.files_in(path))]


def are_interchangeable(program: Program, replicas: int) -> bool:
    """Whether the replicas start with empty anonymous volumes."""
    return replicas > 1 and not program.names_slot and role(program) is not Role.DATABASE


def common_volumes(program: Program, *, has_opened: bool = True) -> list[str]:
    """The paths of the local volumes with data that have one name for all replicas."""
    paths = program.paths_of(Storage.VOLUME, *WITH_COPIES)
    return [path for path in paths if not is_cache_volume(program, path, has_opened=has_opened)]


def role_of_replicas(program: Program, *, has_opened: bool) -> Role:
    """The column for the row "several replicas, one local volume"."""
    found = role(program, has_opened=has_opened)
    may_be_store = found is Role.APPLICATION and program.names_slot and program.label is None
    return Role.UNDECLARED if may_be_store else found
