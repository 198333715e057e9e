"""A server for containers. It returns each datagram to port 7, and all data of a connection after the client's last byte."""

import socketserver
import threading


class Stream(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.rfile.read())


class Datagram(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.rfile.read())


if __name__ == "__main__":
    threading.Thread(target=socketserver.UDPServer(("", 7), Datagram).serve_forever, daemon=True).start()
    socketserver.ThreadingTCPServer(("", 7), Stream).serve_forever()
