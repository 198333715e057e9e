"""A web application for tests: `python application.py [ADDRESS] [PORT]`, by default port 80 of all addresses.

| request | response |
| --- | --- |
| any path | JSON: task, version, method, path, headers, peer, and the size of the body |
| /echo | the request's body |
| /close | none: it closes the connection |
| /status/N | that status |
| /slow/SECONDS | the JSON, that much later |
| /stream/N | N lines, ten a second |
| /errors/PERCENT | sets this task's share of errors |
| a WebSocket | the task's name, then an echo of each message |

Each response names the task and its version in `X-Task` and `X-Version`. Variables: VERSION; ERRORS, the percentage of
requests that get 500; DELAY, the seconds before each response; GRPC_PORT, which serves `/test.Echo/Echo`, a stream of
bytes in both directions.

SIGTERM stops it as it stops most servers: requests in flight finish, idle connections are closed at once, and
WebSockets get the code 1001. It imports nothing of this project, because a task has only Python and its packages.
"""

import asyncio
import contextlib
import json
import os
import signal
import socket
import sys

import h11
import wsproto
from wsproto import events

TASK = socket.gethostname()
VERSION = os.environ.get("VERSION", "1")
GOING_AWAY = 1001


class Application:
    def __init__(self) -> None:
        self.errors = int(os.environ.get("ERRORS", "0"))
        self.delay = float(os.environ.get("DELAY", "0"))
        self.owed = 0  # percent of an error; spreads the errors evenly
        self.stopping = False
        self.connections: set[asyncio.Task[None]] = set()
        self.idle: set[asyncio.Task[None]] = set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.connections.add(task)
        connection = h11.Connection(h11.SERVER)
        with contextlib.closing(writer), contextlib.suppress(OSError, h11.ProtocolError, asyncio.CancelledError):
            while not self.stopping:
                self.idle.add(task)
                request = await next_event(connection, reader)
                if not isinstance(request, h11.Request):
                    break
                if dict(request.headers).get(b"upgrade", b"").lower() == b"websocket":
                    await echo_messages(request, reader, writer)
                    break
                self.idle.discard(task)
                await self.respond(request, connection, reader, writer)
                connection.start_next_cycle()
        self.idle.discard(task)
        self.connections.discard(task)

    async def respond(
        self, request: h11.Request, connection: h11.Connection, reader: asyncio.StreamReader, to: asyncio.StreamWriter
    ) -> None:
        def send(event: h11.Event) -> None:
            to.write(connection.send(event) or b"")

        if connection.they_are_waiting_for_100_continue:
            send(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        while isinstance(event := await next_event(connection, reader), h11.Data):
            body += event.data
        action, _, argument = request.target.decode().partition("?")[0][1:].partition("/")
        await asyncio.sleep(float(argument) if action == "slow" else self.delay)
        if action == "close":
            raise ConnectionAbortedError
        if action == "errors":
            self.errors = int(argument)
        failed, self.owed = divmod(self.owed + self.errors, 100)
        status = int(argument) if action == "status" else 500 if failed else 200
        headers = [("X-Task", TASK), ("X-Version", VERSION), *([("Connection", "close")] if self.stopping else [])]
        if action == "stream":
            send(h11.Response(status_code=status, headers=[*headers, ("Content-Type", "text/event-stream")]))
            for number in range(int(argument)):
                send(h11.Data(data=b"%d\n" % number))
                await asyncio.sleep(0.1)
        else:
            content = bytes(body) if action == "echo" else describe(request, len(body), to.get_extra_info("peername"))
            headers += [("Content-Type", "text/plain"), ("Content-Length", str(len(content)))]
            send(h11.Response(status_code=status, headers=headers))
            if request.method != b"HEAD":
                send(h11.Data(data=content))
        send(h11.EndOfMessage())
        await to.drain()

    async def stop(self) -> None:
        self.stopping = True
        for task in self.idle:
            task.cancel()
        await asyncio.gather(*self.connections)


async def next_event(connection: h11.Connection, reader: asyncio.StreamReader) -> object:
    while (event := connection.next_event()) is h11.NEED_DATA:
        connection.receive_data(await reader.read(1 << 16))
    return event


def describe(request: h11.Request, size: int, peer: tuple[str, int]) -> bytes:
    headers: dict[str, str] = {}
    for name, value in ((name.decode(), value.decode("latin-1")) for name, value in request.headers):
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    asked = {"method": request.method.decode(), "path": request.target.decode(), "headers": headers, "size": size}
    return json.dumps({"task": TASK, "version": VERSION, "peer": peer[0], **asked}).encode()


async def echo_messages(request: h11.Request, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    connection = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
    connection.initiate_upgrade_connection(list(request.headers), request.target)
    writer.write(connection.send(events.AcceptConnection()) + connection.send(events.TextMessage(TASK)))
    try:
        while data := await reader.read(1 << 16):
            connection.receive_data(data)
            for event in connection.events():
                if isinstance(event, events.Message):
                    writer.write(connection.send(event))
                elif isinstance(event, events.CloseConnection):
                    writer.write(connection.send(event.response()))
                    return
    except asyncio.CancelledError:
        writer.write(connection.send(events.CloseConnection(GOING_AWAY)))
        await reader.read(1 << 16)  # closing with unread data would reset the connection


def serve_grpc(address: str) -> object:
    from concurrent.futures import ThreadPoolExecutor

    import grpc  # imported late, because it doubles the time to start

    echo = grpc.stream_stream_rpc_method_handler(lambda messages, _: messages)
    server = grpc.server(ThreadPoolExecutor(8), [grpc.method_handlers_generic_handler("test.Echo", {"Echo": echo})])
    server.add_insecure_port(address)
    server.start()
    return server


async def main(address: str = "0.0.0.0", port: str = "80") -> None:
    application, stop = Application(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    _running = "GRPC_PORT" in os.environ and serve_grpc(f"{address}:{os.environ['GRPC_PORT']}")
    server = await asyncio.start_server(application.serve, address, int(port))
    print("listening on", server.sockets[0].getsockname()[1], flush=True)
    await stop.wait()
    server.close()
    await application.stop()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
