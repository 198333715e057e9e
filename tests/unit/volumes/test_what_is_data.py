"""One function says which mounts hold data."""

import pytest
from swarm.basics.names import FRESH_LABEL
from swarm.specs.storage.writers import (
    has_writable_mount,
    holds_data,
    image_volume,
    is_data_file,
    keeps_data,
    shared_mounts,
    written_data,
)
from swarm.v1 import types_pb2 as types

CACHE = types.VolumeSpec(labels={FRESH_LABEL: "true"})


def mount(text: str) -> types.Mount:
    source, target, *options = text.split(":")
    kind = types.MOUNT_TYPE_BIND if source.startswith("/") else types.MOUNT_TYPE_VOLUME
    return types.Mount(type=kind, source=source, target=target, read_only="ro" in options)


@pytest.mark.parametrize(
    "text",
    [
        "logs:/var/log",
        "data:/data:ro",
        "/tmp/x:/data",
        "/srv/logs:/data",
        "/srv/a.db:/a.db",
        ":/var/lib/catalog",
        ":/tmpl",
        "/etc/letsencrypt:/etc/letsencrypt",
        "/etc/letsencrypt/live:/certs",
    ],
)
def test_mounts_with_data(text: str) -> None:
    assert holds_data(mount(text))


@pytest.mark.parametrize(
    "text",
    [
        *("/:/host", "/etc/app/:/config", "/var/log:/host", "/var/run/docker.sock:/d", "/srv/app.sock:/s"),
        *("/srv/x:/var/log/nginx", "/srv/x:/app/logs/", "/srv/x:/tmp", ":/var/cache/nginx", ":/root/.cache/pip"),
        *(":/run/postgresql", ":/var/run/mysqld", ":/app/tmp", "/srv/app.log:/app.log"),
    ],
)
def test_mounts_without_data(text: str) -> None:
    assert not holds_data(mount(text))


def test_caches_and_memory_hold_no_data() -> None:
    assert not holds_data(mount("data:/data"), CACHE)
    assert not holds_data(types.Mount(type=types.MOUNT_TYPE_VOLUME, source="a", target="/a", volume={"spec": CACHE}))
    assert not holds_data(types.Mount(type=types.MOUNT_TYPE_TMPFS, target="/data"))


def test_it_answers_for_the_volumes_of_an_image() -> None:
    assert holds_data(image_volume("/var/lib/mysql")) and not holds_data(image_volume("/var/cache/nginx"))


def test_a_socket_is_no_data_and_logs_come_after_data() -> None:
    mounts = [mount(each) for each in ("/run/docker.sock:/run/docker.sock", "/srv/logs:/logs", "hub:/srv")]
    assert written_data(types.ServiceSpec(task={"container": {"mounts": mounts}})) == {"hub"}
    assert [each.source for each in shared_mounts(mounts)] == ["hub", "/srv/logs"]
    assert not keeps_data(types.TaskSpec(container={"mounts": mounts[:2]}))


@pytest.mark.parametrize(
    "path",
    [
        "/app/acme.json",
        "/db/000003.log",
        "/db/log.100000001",
        "/data/catalog",
        "/data/blog/a",
        "/data/a.log.db",
        "/d/log",
    ],
)
def test_files_with_data(path: str) -> None:
    assert is_data_file(path)


@pytest.mark.parametrize(
    "path",
    [
        *("/app/logs/today", "/app/app.log", "/app/app.log.2.gz", "/app/error_log", "/app/app.log-2027-01-09"),
        *("/app/tmp/pids/server.pid", "/app/a.pid", "/app/a.lock", "/app/var/cache/a/b", "/app/__pycache__/a.pyc"),
        *("/app/storage/sessions/a", "/app/sess_1f", "/tmp/kafka-logs/meta.properties", "/var/opt/mssql/log/a.ldf"),
    ],
)
def test_files_that_are_data_only_for_a_database(path: str) -> None:
    assert not is_data_file(path) and is_data_file(path, is_database=True)


@pytest.mark.parametrize("path", ["/var/log/1.log", "/run/a", "/dev/shm/a", "/data/a.sock"])
def test_the_paths_of_the_system_have_no_data(path: str) -> None:
    assert not is_data_file(path, is_database=True)


@pytest.mark.parametrize(
    ("text", "is_writable"),
    [
        *((text, True) for text in ("/srv/k:/tmp/kafka-logs", ":/var/opt/mssql/log", "rows:/data")),
        *((text, False) for text in ("rows:/data:ro", "/srv/x:/var/log", "/etc/mysql:/etc/mysql", ":/run/mysqld")),
    ],
)
def test_a_database_has_data_in_each_writable_mount_outside_the_paths_of_the_system(
    text: str, is_writable: bool
) -> None:
    spec = types.ServiceSpec(task={"container": {"mounts": [mount(text)]}})
    assert has_writable_mount(spec) == is_writable
    assert bool(written_data(spec, is_database=True)) == (is_writable and not text.startswith(":"))
