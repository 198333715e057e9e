"""The servers of `internet`. They run on test servers, with only the standard library.

world ADDRESS TEXT    a name server at ADDRESS that knows two names, and a web site that answers with TEXT
proxy PORT            an HTTP proxy on 127.0.0.1
"""

import select
import socket
import sys
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

NAMES = (b"\x04site\x04test\0", b"\x0aregistry-1\x06docker\x02io\0")
RECORD = b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4" + socket.inet_aton("203.0.113.10")  # of type A, for the name in the question


def answer_queries(address):
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((address, 53))
        while True:
            query, client = server.recvfrom(4096)
            name = query[12 : query.index(0, 12) + 1]
            question = query[12 : 12 + len(name) + 4]
            is_known = name.lower() in NAMES
            has_record = is_known and question[-4:-2] == b"\0\1"
            header = query[:2] + bytes([0x81, 0x80 if is_known else 0x83, 0, 1, 0, has_record, 0, 0, 0, 0])
            server.sendto(header + question + RECORD * has_record, client)


class Site(BaseHTTPRequestHandler):
    def page(self):
        return f"{sys.argv[3]}\n".encode()

    def do_GET(self):
        page = self.page()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(page)


class Proxy(Site):
    def page(self):
        with urllib.request.urlopen(self.path, timeout=20) as response:
            return response.read()

    def do_CONNECT(self):
        host, _, port = self.path.rpartition(":")
        with socket.create_connection((host, int(port)), timeout=20) as server:
            self.send_response(200)
            self.end_headers()
            other = {server: self.connection, self.connection: server}
            while ready := select.select(list(other), [], [], 60)[0]:
                if not (data := ready[0].recv(65536)):
                    break
                other[ready[0]].sendall(data)


if __name__ == "__main__":
    if sys.argv[1] == "world":
        threading.Thread(target=answer_queries, args=[sys.argv[2]], daemon=True).start()
        ThreadingHTTPServer(("", 80), Site).serve_forever()
    else:
        ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Proxy).serve_forever()
