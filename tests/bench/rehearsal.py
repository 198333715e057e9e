"""Measures how long a rehearsal pauses the writes of production.

    ./dev bench --rehearsal [--megabytes 1000]

A PostgreSQL in a lab of one host gets a table of that size. A client commits a row every 20 ms, and prints the time of each.
The longest gap during the rehearsal includes what the clone and its tasks take from the disk and the cores. The longest gap of
the 30 s before it is the noise.
"""

import os
import tempfile
import time
from itertools import pairwise
from pathlib import Path

from tests.support.examples import base_image
from tests.support.lab import temporary_lab

QUIET = 30.0  # seconds
COMPOSE = """
services:
  db:
    image: examples
    command: postgres-server
    user: postgres
    stop_signal: SIGINT
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, start_period: 300s, start_interval: 1s}
  writer:
    image: examples
    init: true
    command: [python3, -u, /writer.py]
    configs: [{source: writer, target: /writer.py}]
    depends_on: {db: {condition: service_healthy}}
volumes: {data: }
configs: {writer: {file: writer.py}}
secrets: {password: {file: password}}
"""
WRITER = """
import time, psycopg2
connection = psycopg2.connect(host="db", user="postgres", password="sesame")
connection.autocommit = True
cursor = connection.cursor()
cursor.execute("CREATE TABLE IF NOT EXISTS writes (id serial)")
while True:
    cursor.execute("INSERT INTO writes DEFAULT VALUES")
    print(time.time())
    time.sleep(0.02)
"""


def ballast(megabytes: int) -> str:
    """A query for rows of this size. Eight of them fill a page."""
    return f"SELECT repeat(md5(n::text), 30) FROM generate_series(1, {megabytes * 10**6 // 1024}) n"


def main(megabytes: int) -> None:
    archive = base_image()
    with tempfile.TemporaryDirectory() as directory, temporary_lab(1, 0, with_registry=False) as lab:
        for name, text in (("compose.yaml", COMPOSE), ("writer.py", WRITER), ("password", "sesame")):
            Path(directory, name).write_text(text)
        deploy = ("stack", "deploy", "--quiet", "-c", f"{directory}/compose.yaml", "shop")
        lab.swarmctl("image", "import", "--quiet", str(archive), "examples", timeout=180)
        lab.swarmctl(*deploy, timeout=300)
        # Without a log, the table is nearly all that the volume has.
        for query in (f"CREATE UNLOGGED TABLE ballast AS {ballast(megabytes)}", "CHECKPOINT"):
            lab.swarmctl("exec", "shop_db", "psql", "-c", query, timeout=900)
        os.sync()
        time.sleep(QUIET)
        began = time.time()
        print(lab.swarmctl(*deploy, "--rehearse-only", timeout=1800))
        ended = time.time()
        times = list(map(float, lab.swarmctl("service", "logs", "--raw", "shop_writer").split()))
    for title, first, last in (("before", began - QUIET, began), ("during", began, ended)):
        gap = max(later - earlier for earlier, later in pairwise(times) if first <= later <= last)
        print(f"longest gap between two commits {title} the rehearsal: {gap:.2f} s")
    print(f"the rehearsal took {ended - began:.0f} s; load of the machine: {os.getloadavg()[0]:.1f}")
