"""Draws what a program declares and writes: its port, label, domain, paths, files and update settings.

The words include near misses, such as `/catalog` and `blog`, and what a guess would take for a sign, such as port 8080.
"""

from dataclasses import replace
from random import Random

from swarm.v1 import types_pb2 as types

from tests.support.simulations.volumes.ordinary import table
from tests.support.simulations.volumes.ordinary.programs import BIND_MOUNTS, NAMED, OF_IMAGE, Program, Storage
from tests.support.simulations.volumes.ordinary.table import Role

USUAL_PORTS = (80, 443, 3000, 5000, 5678, 8000, 8080, 8081, 8086, 8096, 9000, 9090, 9100, 5433, 3307)
PATHS = (
    "/data", "/catalog", "/var/lib/store", "/var/www/html", "/home/blog", "/etc/app", "/opt/cachet/files", "/var/logbook",
    "/usr/share/logstash/data", "/runner", "/srv/app/templates", "/config",
)  # fmt: skip
CACHE_PATHS = ("/var/cache/nginx", "/app/cache", "/root/.cache/pip", "/home/app/.cache", "/var/cache")
LOG_PATHS = ("/app/logs", "/opt/app/log", "/tmp/work", "/var/lib/php/sessions", "/srv/temp")
SYSTEM_PATHS = ("/var/log/app", "/run/app", "/var/run/app", "/var/lock/app")
PARENTS = ("/srv", "/mnt/disk", "/home/ann", "/var/lib", "/etc/letsencrypt", "/etcetera", "/var/cache")
SYSTEM_PARENTS = ("/var/log", "/run", "/etc/app")
DATA_FILES = (
    "rows.db", "acme.json", "uploads/cat.jpg", "000003.log", "log/000017.log", "catalog", "blog/post.md", "login.php",
    "locked.txt", "cached/rates", "dump.rdb",
)  # fmt: skip
OTHER_FILES = (
    "app.log", "access_log", "error.log.1", "app.log.2.gz", "app.log-20270109", "logs/today.txt", "server.pid", "app.lock",
    "LOCK", "sess_4f2a", "sessions/4f2a", "cache/page.html", ".cache/font", "lib/__pycache__/app.pyc", "tmp/part", "app.sock",
)  # fmt: skip
ORDERS = (types.UPDATE_ORDER_UNSPECIFIED, types.UPDATE_ORDER_START_FIRST, types.UPDATE_ORDER_STOP_FIRST)
ACTIONS = (types.FAILURE_ACTION_ROLLBACK, types.FAILURE_ACTION_PAUSE, types.FAILURE_ACTION_CONTINUE)


def draw(rng: Random, plain: Program) -> Program:
    """A program with data in the kinds of storage that `plain` has, and perhaps with further mounts.

    If `plain` has no storage, the program has no data. Otherwise it mostly keeps the role of `plain`."""
    keeps_role = bool(plain.paths) and rng.random() < 0.5
    while True:
        program = _with_mounts(rng, _with_settings(rng, plain))
        with_data = table.paths_with_data(program)
        if keeps_role and table.role(program) is not table.role(plain):
            continue
        if plain.paths and set(list(program.paths)[: len(plain.paths)]) <= set(with_data):
            return program
        if not plain.paths and not with_data and table.role(program) is not Role.DATABASE:
            return program


def _with_settings(rng: Random, plain: Program) -> Program:
    port = rng.choice((0, rng.randint(1024, 29999), *rng.sample(USUAL_PORTS, 2), *rng.sample(table.STANDARD_PORTS, 2)))
    domain = f"{rng.choice(('', 'www.', 'db.', 'a.b.'))}{plain.name}.{rng.choice(('test', 'example.com'))}"
    return replace(
        plain,
        label=rng.choice((None, None, None, True, False)),
        port=port,
        is_published=bool(port) and rng.random() < 0.3,
        is_exposed=bool(port) and rng.random() < 0.5,
        domain=domain if port and rng.random() < 0.4 else "",
        names_slot=rng.random() < 0.2,
        fills=rng.random() < 0.4,
        order=plain.order if plain.paths_of(Storage.SINGLE_WRITER) else rng.choice(ORDERS),  # start-first is refused
        failure_action=rng.choice((types.FAILURE_ACTION_UNSPECIFIED, rng.choice(ACTIONS))),
    )


def _with_mounts(rng: Random, program: Program) -> Program:
    kinds = (
        Storage.DIRECTORY,
        Storage.DIRECTORY,
        Storage.ANONYMOUS,
        Storage.ANONYMOUS,
        Storage.IMAGE_FILES,
        Storage.VOLUME,
    )
    count = rng.choice((0, 0, 1) if program.paths else (0, 1, 2, 3, 3, 3))
    paths, files, parents = dict[str, Storage](), dict[str, tuple[str, ...]](), dict[str, str]()
    for number, storage in enumerate((*program.paths.values(), *rng.choices(kinds, k=count))):
        is_further = number >= len(program.paths)
        places = [PATHS, PATHS, CACHE_PATHS, LOG_PATHS]
        if is_further and storage in NAMED:
            places = [CACHE_PATHS]
        elif storage in (*OF_IMAGE, *BIND_MOUNTS):
            places.append(SYSTEM_PATHS)
        path = rng.choice([each for each in rng.choice(places) if each not in paths])
        paths[path] = storage
        files[path] = (*rng.sample(OTHER_FILES, rng.randint(1, 3)), *rng.sample(DATA_FILES, rng.choice((0, 3))))
        if is_further and storage in NAMED:  # a numbered journal would prolong its start timeout
            files[path] = tuple(rng.sample(OTHER_FILES, 2))
        if storage in BIND_MOUNTS:
            parents[path] = rng.choice((*PARENTS, *SYSTEM_PARENTS))
    return replace(program, paths=paths, files=files, parents=parents)
