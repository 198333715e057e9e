"""A guestbook that keeps its entries in PostgreSQL."""

from contextlib import closing
from html import escape
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs

import psycopg2

PAGE = """<!DOCTYPE html><meta charset=utf-8><title>Guestbook</title>
<h1>Guestbook</h1>
<form method=post><input name=text maxlength=200 required> <button>Sign</button></form>
"""


def query(statement: str, *values: str) -> list[tuple[str]]:
    password = Path("/run/secrets/password").read_text().strip()
    database = psycopg2.connect(host="db", user="postgres", password=password, connect_timeout=5)
    with closing(database), database, database.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchall() if cursor.description else []


class Guestbook(BaseHTTPRequestHandler):
    def handle(self) -> None:
        try:
            super().handle()
        except psycopg2.OperationalError:
            self.send_error(503, "The database is not available")

    def do_GET(self) -> None:
        entries = query("SELECT text FROM entries ORDER BY id DESC LIMIT 100")
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write((PAGE + "".join(f"<p>{escape(text)}</p>\n" for (text,) in entries)).encode())

    def do_POST(self) -> None:
        form = parse_qs(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
        query("INSERT INTO entries (text) VALUES (%s)", form.get("text", [""])[0][:200])
        self.send_response(303)
        self.send_header("Location", "/")
        self.end_headers()


# The lock is for replicas that start together.
query("SELECT pg_advisory_xact_lock(1); CREATE TABLE IF NOT EXISTS entries (id serial, text text)")
ThreadingHTTPServer(("", 8000), Guestbook).serve_forever()
