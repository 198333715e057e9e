"""Clients that write to the Django and database examples, and notice each loss."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.examples import EXAMPLES
from tests.support.https.load import Echo, Lost, Requests
from tests.support.https.site import Site

# Prints the number and the time of each row after the database has confirmed it.
WRITER = """
import itertools, time, psycopg2
cursor, password = None, open("/run/secrets/database_password").read().strip()
for number in itertools.count():
    try:
        if cursor is None:
            connection = psycopg2.connect(
                host="db", user="postgres", password=password, connect_timeout=2, tcp_user_timeout=3000,
                keepalives_idle=1, keepalives_interval=1,
            )
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute("CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY)")
        cursor.execute("INSERT INTO orders VALUES (%s)", [number])
        print(number, time.time_ns(), flush=True)
    except psycopg2.Error:
        cursor = None
    time.sleep(0.05)
"""
SOURCE = EXAMPLES / "django"


@contextmanager
def customer(site: Site, _: Requests) -> Iterator[Echo]:
    """No proxy repeats a POST, so none can hide a loss."""

    def order(message: bytes) -> bool:
        response = site.request("/", b"")
        if response.status != 200:
            raise Lost(f"{response.status} {response.body[:80]!r}")
        return True

    yield order
