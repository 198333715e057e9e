"""Counts its visits in PostgreSQL."""

import os
from contextlib import closing

import psycopg2


def application(request, start_response):
    with closing(psycopg2.connect(os.environ["DATABASE_URL"], connect_timeout=3)) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        if request["PATH_INFO"] == "/":
            cursor.execute("INSERT INTO visits DEFAULT VALUES")
        cursor.execute("SELECT count(*) FROM visits")
        (visits,) = cursor.fetchone()
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"{os.environ['GREETING']}, visitor {visits}\n".encode()]
