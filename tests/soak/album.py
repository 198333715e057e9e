"""The second application, which is unlike the shop: a photo album with gunicorn and SQLite.

Its rows name the files of a second volume, and it keeps a setting on disk. Each upload also replaces the album's cover, and
removes the old one. So a row lacks its file if either volume is older than the other.
"""

from tests.support.examples import DEBIAN

DOMAIN = "album.localhost"
SECRET = "album-backups"
ROWS = "album_rows"

DOCKERFILE = f"FROM {DEBIAN}\nCOPY root/ /\n"
# The release guide tells users of SQLite to add the label.
COMPOSE = """
x-protected: &protected
  x-copies: {{count: 1, every: 10s, failover: 30s}}
  x-backups: {{to: "{backups}", secret: {secret}}}
services:
  web:
    image: album
    build: .
    command: [sh, /start, {lab}, album, {version}]
    environment: {{NODE: "{{{{.Node.Hostname}}}}"}}
    labels: {{swarm.database: "true"}}
    x-domains: ["{domain},port=80"]
    volumes: ["rows:/rows", "files:/files"]
    x-start-timeout: 5m
    deploy: {{update_config: {{monitor: 3s}}, rollback_config: {{monitor: 1s}}}}
volumes: {{rows: *protected, files: *protected}}
"""
# A bad setting stays on the disk, and then keeps each version from starting.
START = """if grep -qx album /broken; then echo "album is broken"; exit 3; fi
if grep -qx setting /broken; then echo unknown > /rows/theme; fi
[ -e /rows/theme ] || { echo plain > /rows/theme; sync /rows/theme /rows; }
if ! grep -qx plain /rows/theme; then echo "there is no such theme"; exit 3; fi
VERSION=$3 gunicorn --bind 0.0.0.0:80 --threads 2 --preload --chdir / album:serve &
trap 'kill $!; wait; exit' TERM
wait
"""
PROGRAM = """import json, os, sqlite3, threading
from pathlib import Path

FILES, LOCK = Path("/files"), threading.Lock()


def rows():
    database = sqlite3.connect("/rows/album.db")
    database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS files (role TEXT PRIMARY KEY, name TEXT)")
    return database


def store(name):
    with open(FILES / name, "w") as file:
        file.write(name)
        file.flush()
        os.fsync(file.fileno())
    os.fsync(directory := os.open(FILES, os.O_RDONLY))
    os.close(directory)


def upload(database, number):
    photo, cover = f"photo-{number}", f"cover-{number}"
    old = database.execute("SELECT name FROM files WHERE role = 'cover'").fetchall()
    store(photo)
    store(cover)
    with database:
        database.executemany("REPLACE INTO files VALUES (?, ?)", [(number, photo), ("cover", cover)])
    for (name,) in old:
        (FILES / name).unlink(missing_ok=True)
    return {}


def contents(database):
    names = dict(database.execute("SELECT role, name FROM files"))
    lacking = [name for name in names.values() if not (FILES / name).exists() or (FILES / name).read_text() != name]
    return {"numbers": [int(role) for role in names if role != "cover"], "lacking": lacking}


def serve(request, respond):
    answer, (_, verb, *number) = {}, request["PATH_INFO"].split("/")
    if verb:
        with LOCK:
            answer = {"upload": upload, "contents": contents}[verb](database := rows(), *number)
            database.close()
    respond("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({**answer, "node": os.environ["NODE"], "version": os.environ["VERSION"]}).encode()]
"""
