"""A server for containers. It returns each datagram to port 7, and all data of a connection after the client's last byte.

It answers `who` with the client's address instead."""

import socketserver
import threading


def answer(data: bytes, client: str) -> bytes:
    return client.encode() if data == b"who" else data


class Stream(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(answer(self.rfile.read(), self.client_address[0]))


class Datagram(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(answer(self.rfile.read(), self.client_address[0]))


if __name__ == "__main__":
    threading.Thread(target=socketserver.UDPServer(("", 7), Datagram).serve_forever, daemon=True).start()
    socketserver.ThreadingTCPServer(("", 7), Stream).serve_forever()
