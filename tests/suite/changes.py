"""Chooses the shards that a change can affect.

A file selects each shard that has one of these ties to it:

* The shard's tests are that file, import it, or read it as a page of the manual. That is found in their source code.
* `AREAS` gives the file's directory to the shard.
* The file belongs to the product, and its path has a word that `SUBJECTS` gives to the shard. So the command, the API and the
  findings for volumes all select the shard `volumes`.

A file without any tie selects all shards, as do those of `FOUNDATIONS`. In a pattern, `*` also matches `/`.
"""

import re
from collections.abc import Iterable, Iterator
from fnmatch import fnmatch
from functools import cache
from pathlib import PurePosixPath

from tests import ROOT
from tests.suite.shards import SHARDS, Shard, shard_of

PRODUCT = ("agent/", "orchestrator/", "proto/")
ALWAYS = "unit integration simulation compatibility"  # these test a little of everything
FOUNDATIONS = (
    "proto/swarm/v1/* proto/swarm/basics/* proto/swarm/concurrency/* proto/swarm/rpc/* orchestrator/core/store/* "
    "agent/daemon.py agent/main.py proto/build_* proto/archive-time proto/swarm/py.typed"
)

_SERVERS = "servers-setup servers-package servers-upgrade servers-live servers-reboots servers clusters first-hour"
_CORE = "control-plane swarm clusters like-docker pods services"
_NODES = "nodes node-faults bad-network"
_RELEASES = "control-plane swarm soak guides-data guides rehearsals stacks"

# The shards that test a directory most. Braces list alternatives.
AREAS = {
    "agent/{containers,exec,runtime,standalone}/*": "containers services pods",
    "agent/host/*": "containers services volumes images node-faults",
    "agent/images/*": "images ageing thin-links",
    "agent/logs/*": "containers services operations ageing",
    "agent/network/*": "networks bad-network",
    "agent/node/*": f"{_NODES} upgrades servers servers-reboots ageing",
    "agent/plugins/*": "volumes",
    "agent/proxy/*": "https figures",
    "agent/removal/*": "nodes servers servers-setup servers-package",
    "agent/services/*": "containers services operations",
    "agent/session/*": _NODES,
    "agent/tasks/*": "swarm leases pods services",
    "agent/volumes/*": "swarm leases volumes",
    "agent/volumes/replication/*": "thin-links",
    "agent/metrics.py": "operations",
    "orchestrator/api/*": "swarm like-docker services operations",
    "orchestrator/{backups,stacks,features/delivery}/*": _RELEASES,
    "orchestrator/{cli/*,client/*,wording/*,swarmctl.py}": "like-docker services operations",
    "orchestrator/console/*": "https operations figures",
    "orchestrator/core/{allocator,controllers,objects,queries,scheduler,services}/*": _CORE,
    "orchestrator/core/allocator/*": "networks",
    "orchestrator/core/controllers/*": "bad-network leases",
    "orchestrator/core/dispatcher/*": f"{_NODES} control-plane leases",
    "orchestrator/core/identity/*": f"{_NODES} teams",
    "orchestrator/core/images/*": "images ageing",
    "orchestrator/core/{raft/*,consensus.py}": f"{_NODES} raft",
    "orchestrator/core/teams/*": "teams",
    "orchestrator/core/volumes/*": "control-plane swarm volumes",
    "orchestrator/{docker,docker_api}/*": "like-docker containers",
    "orchestrator/features/findings/*": "control-plane guides operations",
    "orchestrator/features/{forecast,notifications}/*": "control-plane operations",
    "orchestrator/features/https/*": "https",
    "orchestrator/lab/*": "first-hour operations networks https",
    "orchestrator/manager/*": f"{_NODES} swarm upgrades",
    "orchestrator/{monitoring,prometheus}/*": "operations figures",
    "orchestrator/servers/*": _SERVERS,
    "orchestrator/stacks/*": "examples pods",
    "orchestrator/validation/*": "like-docker services stacks",
    "proto/swarm/audit/*": "teams",
    "proto/swarm/{buildkit,builds,images}/*": "images containers",
    "proto/swarm/{enrolment,identity}/*": f"{_NODES} teams",
    "proto/swarm/host/*": "containers services volumes images node-faults servers",
    "proto/swarm/http/*": "containers https images operations",
    "proto/swarm/monitoring/*": "operations",
    "proto/swarm/network/*": "networks",
    "proto/swarm/{rules,specs}/*": f"{_CORE} stacks examples containers",
    "proto/swarm/text/*": "like-docker services operations",
    "compose-examples/*": "examples",
    "compose-examples/{etcd,queue}/*": "clusters",
    "compose-examples/{base,postgres-ha}/*": "postgres-ha",
    "compose-examples/guestbook/*": "https",
    "compose-examples/production/*": "soak servers-live guides guides-data",
    "tests/support/servers/*": _SERVERS,
    "tests/support/simulations/raft/*": "raft",
    "tests/support/simulations/swarm/*": "swarm",
    "{docs/*,*.md,LICENSE,.ci/*,.git*,tests/bench/*,tests/compat/*,tests/machines/*,tests/support/machines/*}": ALWAYS,
}

# The shards for a file of the product whose path has one of these words, in the singular or the plural.
SUBJECTS = {
    "volume plugin": "volumes",
    "backup restore database": "volumes guides-data",
    "stack source preview release": "stacks guides",
    "clone rehearsal": "rehearsals",
    "image build registry": "images",
    "container docker": "containers",
    "network port mesh": "networks",
    "https route certificate": "https",
    "team user login audit context": "teams",
    "node manager join": "nodes",
    "lease singleton": "leases",
    "pod sidecar": "pods",
    "upgrade": "upgrades servers-upgrade",
    "setup maintenance": "servers-setup servers",
    "lab": "first-hour",
    "doctor acceptance": "doctor",
}

_IMPORT = re.compile(r"^ *(?:from (tests[\w.]*) import (\([^)]*\)|.*)|import (tests[\w.]*))", re.MULTILINE)
_PAGE = re.compile(r'"([\w./-]+\.md)["#]')
_ALTERNATIVES = re.compile(r"\{(.*?)\}")


def touched_by(paths: Iterable[str]) -> list[Shard]:
    """The shards that a change of these files calls for."""
    names: set[str] = set()
    for path in paths:
        tied = {*shards_of_area(path), *_shards_that_use(path)}
        if not tied or is_foundation(path):
            return list(SHARDS)
        names.update(ALWAYS.split(), tied, _shards_of_subject(path))
    return [shard for shard in SHARDS if shard.name in names]


def is_foundation(path: str) -> bool:
    return any(fnmatch(path, pattern) for pattern in FOUNDATIONS.split())


def shards_of_area(path: str) -> Iterator[str]:
    for area, names in AREAS.items():
        if any(fnmatch(path, pattern) for pattern in patterns_of(area)):
            yield from names.split()


def patterns_of(area: str) -> list[str]:
    """One pattern for each alternative in the braces."""
    before, *rest = _ALTERNATIVES.split(area)
    return [before + each + rest[1] for each in rest[0].split(",")] if rest else [area]


def _shards_of_subject(path: str) -> Iterator[str]:
    if path.startswith(PRODUCT):
        words = set(re.split(r"[/_.]", path))
        for subjects, names in SUBJECTS.items():
            if any({word, f"{word}s"} & words for word in subjects.split()):
                yield from names.split()


def _shards_that_use(path: str) -> Iterator[str]:
    if own := shard_of(path):
        yield own.name
    if not path.startswith(PRODUCT):
        yield from (shard.name for shard, files in _files_of_shards().items() if path in files)


@cache
def _files_of_shards() -> dict[Shard, set[str]]:
    """The test files of each shard, with all files that they need, directly or through others."""
    found: dict[Shard, set[str]] = {shard: set() for shard in SHARDS}
    for test in (str(file.relative_to(ROOT)) for file in ROOT.glob("tests/**/test_*.py")):
        if (shard := shard_of(test)) is None:
            continue
        waiting = {test, *(str(directory / "conftest.py") for directory in PurePosixPath(test).parents)}
        while waiting := waiting - found[shard]:
            found[shard] |= waiting
            waiting = {needed for path in waiting for needed in _needed_by(path)}
    return found


@cache
def _needed_by(path: str) -> set[str]:
    """The files below tests/ that a module may import, and the pages that it names. Not all of these paths exist."""
    if not path.endswith(".py") or not (ROOT / path).exists():
        return set()
    text = (ROOT / path).read_text()
    modules = {".".join(directory.parts) for directory in PurePosixPath(path).parents[:-1]}
    for package, names, module in _IMPORT.findall(text):
        modules |= {package or module, *(f"{package}.{name}" for name in re.findall(r"\b[a-z]\w*", names))}
    files = {module.replace(".", "/") + ending for module in modules for ending in (".py", "/__init__.py")}
    return files | set(_PAGE.findall(text))
