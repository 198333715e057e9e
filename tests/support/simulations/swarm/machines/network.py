"""gRPC without sockets. The product's stubs, servers and interceptors are real, and so is the serialization of each message.

A host's link may be cut. Its calls then lose all messages, and break when gRPC's keepalive would notice that. Certificates
identify the callers, but nothing verifies their signatures.
"""

import asyncio
from dataclasses import dataclass
from functools import partial, partialmethod
from types import SimpleNamespace

import grpc
from grpc import StatusCode
from grpc.aio import EOF
from swarm.network.addresses import split_address

from tests.support.simulations.swarm.machines.processes import block, host_of
from tests.support.virtual_time import PROCESS

LATENCY = (0.0005, 0.02)  # seconds until a call reaches its server
KEEPALIVE_TIMEOUT = 3.0  # seconds until both ends notice a cut
CONNECT_TIMEOUT = 2.0  # seconds
RECONNECT_DELAY = 0.5  # seconds


class Network:
    """`on_unknown` gets the path of a call that its server lacks."""

    def __init__(self, loop, rng, on_unknown):
        self.loop, self.rng, self.on_unknown = loop, rng, on_unknown
        self.addresses = {}  # by host
        self.servers = {}  # by host, and port or path
        self.calls = {}  # the open ones; a dict keeps their order
        self._cut = set()

    def cut(self, host):
        self._cut.add(host)
        for call in self.calls:
            if not self.connects(host_of(call.processes[0]), host_of(call.processes[-1])):
                call.freeze()

    def heal(self, host):
        self._cut.discard(host)

    def is_cut(self, host):
        return host in self._cut

    def connects(self, one, other):
        return one == other or not self._cut & {one, other}

    def close_sockets(self, process):
        self.servers = {place: server for place, server in self.servers.items() if server.process != process}
        for call in [each for each in self.calls if process in each.processes]:
            call.finish(StatusCode.UNAVAILABLE, "Socket closed")

    def find(self, process, target):
        """The server that a process reaches at a gRPC target. Raises TimeoutError or ConnectionRefusedError."""
        host = own = host_of(process)
        place = target.removeprefix("unix:")
        if place == target:
            address, place = split_address(target.removeprefix("ipv4:"))
            host = next((name for name, known in self.addresses.items() if known == address), own)
        if self.loop.is_killed(process) or not self.connects(own, host):
            raise TimeoutError("timed out")
        server = self.servers.get((host, place))
        if server is None or not server.is_started:
            raise ConnectionRefusedError("Connection refused")
        return server


class Probe:
    """As `swarm.rpc.probe.Probe`."""

    def __init__(self, network, address, clock):
        self._find, self._clock = partial(network.find, PROCESS.get(), address), clock
        self._began, self.refused = clock(), False

    def lives(self, timeout):
        try:
            self._find()
        except OSError as error:
            self.refused = isinstance(error, ConnectionRefusedError)
            return False if self.refused or self._clock() >= self._began + timeout else None
        self._began, self.refused = self._clock(), False
        return True

    def close(self):
        """It has no socket."""


class Server:
    """As `grpc.aio.Server`."""

    def __init__(self, network, interceptors, options):
        self._network, self._interceptors, self._services = network, interceptors, []
        self.process, self.is_started = PROCESS.get(), False

    def listen(self, place):
        self._network.servers[host_of(self.process), place] = self

    def add_generic_rpc_handlers(self, handlers):
        self._services += handlers

    def add_registered_method_handlers(self, service, handlers):
        """`add_generic_rpc_handlers` gets the same ones."""

    async def start(self):
        self.is_started = True

    async def stop(self, grace):
        self.is_started = False

    async def handler_of(self, path):
        async def find(details):
            return next(filter(None, (each.service(details) for each in self._services)), None)

        for interceptor in reversed(self._interceptors):
            find = partial(interceptor.intercept_service, find)
        return await find(SimpleNamespace(method=path))


@dataclass
class Method:
    channel: Channel
    has_one_request: bool
    path: str
    request_serializer: object = None
    response_deserializer: object = None
    _registered_method: bool = False

    def __call__(self, request=None, *, timeout=None, metadata=None, wait_for_ready=False):
        return Call(self, request, timeout, metadata, wait_for_ready)


class Channel:
    """As `grpc.aio.Channel`. `credentials` is the caller's certificate."""

    def __init__(self, network, target, credentials=None, options=()):
        self.network, self.target, self.certificate = network, target, credentials

    def _method(self, has_one_request, path, *codec, **named):
        return Method(self, has_one_request, path, *codec, **named)

    unary_unary = unary_stream = partialmethod(_method, True)
    stream_unary = stream_stream = partialmethod(_method, False)

    async def channel_ready(self):
        while True:
            try:
                return self.network.find(PROCESS.get(), self.target)
            except OSError:
                await asyncio.sleep(RECONNECT_DELAY)

    def get_state(self):
        return grpc.ChannelConnectivity.CONNECTING

    async def close(self, grace=None):
        for call in [each for each in self.network.calls if each.channel is self]:
            call.cancel()

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error):
        await self.close()


class Call:
    """The caller's end of a call of any kind, and what carries it to the server."""

    def __init__(self, method, request, timeout, metadata, wait_for_ready):
        self.channel, self.metadata, self._method = method.channel, metadata, method
        self._network = network = method.channel.network
        self._loop = loop = network.loop
        self.processes = [PROCESS.get()]  # and that of the server, once it has the call
        self.deadline = None if timeout is None else loop.time() + timeout
        self._requests, self._responses = asyncio.Queue(), asyncio.Queue()
        self._status, self._is_connected, self._is_frozen = loop.create_future(), asyncio.Event(), False
        self._work = [loop.create_task(self._send(request, wait_for_ready))]  # tasks and timers that end with the call
        if timeout is not None:
            self._work.append(loop.call_later(timeout, self._end, StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"))
        network.calls[self] = None

    # ------------------------------------------------------------------------------------------------- for the caller

    async def wait_for_connection(self):
        await self._is_connected.wait()
        self._raise_failure()

    async def write(self, request):
        if self._status.done():
            raise asyncio.InvalidStateError("RPC already finished.")
        self._carry(self._requests, _coded(self._method.request_serializer, request))

    async def done_writing(self):
        self._carry(self._requests, EOF)

    async def read(self):
        try:
            response = await self._responses.get()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if response is not EOF:
            return _coded(self._method.response_deserializer, response)
        self._responses.put_nowait(EOF)
        self._raise_failure()
        return EOF

    def __await__(self):
        return self.read().__await__()

    async def __aiter__(self):
        while (response := await self.read()) is not EOF:
            yield response

    def cancel(self):
        self._end(StatusCode.CANCELLED, "Locally cancelled by application!")

    def add_done_callback(self, callback):
        self._status.add_done_callback(lambda _: callback(self))

    async def code(self):
        return (await asyncio.shield(self._status)).code()

    async def details(self):
        return (await asyncio.shield(self._status)).details()

    async def trailing_metadata(self):
        return (await asyncio.shield(self._status)).trailing_metadata()

    def _raise_failure(self):
        code = self._status.result().code() if self._status.done() else StatusCode.OK
        if code is not StatusCode.OK:
            raise asyncio.CancelledError if code is StatusCode.CANCELLED else self._status.result()

    # ------------------------------------------------------------------------------------------------------ on its way

    def freeze(self):
        self._is_frozen = True
        self._work.append(self._loop.call_later(KEEPALIVE_TIMEOUT, self._end, StatusCode.UNAVAILABLE, "ping timeout"))

    def finish(self, code, details="", trailers=()):
        if not self._is_frozen:
            self._end(code, details, trailers)

    def respond(self, response):
        self._carry(self._responses, response)

    def _carry(self, queue, message):
        if not (self._is_frozen or self._status.done()):
            queue.put_nowait(message)

    def _end(self, code, details, trailers=()):
        if self._status.done():
            return
        self._status.set_result(grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailers), details))
        self._responses.put_nowait(EOF)
        self._is_connected.set()
        del self._network.calls[self]
        for each in self._work:
            each.cancel()

    async def _send(self, request, wait_for_ready):
        await asyncio.sleep(self._network.rng.uniform(*LATENCY))
        if wait_for_ready:
            await self.channel.channel_ready()
        try:
            server = self._network.find(PROCESS.get(), self.channel.target)
        except OSError as error:
            await asyncio.sleep(CONNECT_TIMEOUT if isinstance(error, TimeoutError) else 0)
            self._end(StatusCode.UNAVAILABLE, f"failed to connect to all addresses; last error: {error}")
            return
        self.processes.append(server.process)
        self._work.append(self._loop.start_anew(server.process, self._serve(server)))
        self._is_connected.set()
        if self._method.has_one_request:
            await self.write(request)
            await self.done_writing()
        elif request is not None:
            async for each in request:
                self._carry(self._requests, _coded(self._method.request_serializer, each))
            await self.done_writing()

    async def _serve(self, server):
        """The product's interceptor gives every handler a stream of requests, and writes streams of responses itself."""
        if (handler := await server.handler_of(self._method.path)) is None:
            self._network.on_unknown(self._method.path)
            self.finish(StatusCode.UNIMPLEMENTED, "Method not found!")
            return

        async def requests():
            while (request := await self._requests.get()) is not EOF:
                yield _coded(handler.request_deserializer, request)

        context = Context(self, handler.response_serializer, requests())
        try:
            if not handler.response_streaming:
                await context.write(await handler.stream_unary(context.requests, context))
            else:
                await handler.stream_stream(context.requests, context)
        except grpc.aio.AbortError as error:
            self.finish(*error.args)
        else:
            self.finish(StatusCode.OK)


@dataclass
class Context:
    """As `grpc.aio.ServicerContext`."""

    call: Call
    serializer: object
    requests: object

    async def read(self):
        return await anext(self.requests, EOF)

    def peer(self):
        channel = self.call.channel
        if channel.target.startswith("unix:"):
            return "unix:"
        return f"ipv4:{channel.network.addresses[host_of(self.call.processes[0])]}:50000"

    def auth_context(self):
        return {"x509_pem_cert": [self.call.channel.certificate]}

    def invocation_metadata(self):
        return self.call.metadata

    def time_remaining(self):
        return self.call.deadline and self.call.deadline - asyncio.get_running_loop().time()

    async def send_initial_metadata(self, metadata):
        """Callers here do not wait for it."""

    async def write(self, response):
        self.call.respond(_coded(self.serializer, response))

    async def abort(self, code, details="", trailers=()):
        raise grpc.aio.AbortError(code, details, trailers)


def _coded(codec, message):
    return codec(message) if codec else message


class BlockingChannel(Channel):
    """As `grpc.Channel`, for a `BlockingProgram`."""

    def unary_unary(self, *arguments, **named):
        start = self.unary_stream(*arguments, **named)

        def call(request, **options):
            return start(request, **options).result()

        call.future = start
        return call

    def unary_stream(self, *arguments, **named):
        method = self._method(True, *arguments, **named)
        return partial(BlockingCall, method)

    def close(self):
        """Its calls end with their process."""


class BlockingCall:
    def __init__(self, method, request, **options):
        async def start():
            return method(request, **options)

        call = block(start)
        self.cancel, self.result = call.cancel, partial(block, call.read)

    def __iter__(self):
        return iter(self.result, EOF)
