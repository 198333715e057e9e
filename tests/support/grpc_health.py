"""A server of gRPC's standard health protocol: `python grpc_health.py PORT`.

As a program, it reports SERVING for the whole server. The service `shop.Orders` is NOT_SERVING while /tmp/down exists.
It imports nothing of this project, because a task has only Python and its packages.
"""

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format

# The messages of grpc/health/v1/health.proto.
_FILE = """
name: "health.proto" package: "grpc.health.v1" syntax: "proto3"
message_type { name: "HealthCheckRequest" field { name: "service" number: 1 type: TYPE_STRING } }
message_type {
  name: "HealthCheckResponse"
  field { name: "status" number: 1 type: TYPE_ENUM type_name: "ServingStatus" }
  enum_type {
    name: "ServingStatus"
    value { name: "UNKNOWN" number: 0 } value { name: "SERVING" number: 1 } value { name: "NOT_SERVING" number: 2 }
  }
}
"""
_POOL = descriptor_pool.DescriptorPool()
_POOL.Add(text_format.Parse(_FILE, descriptor_pb2.FileDescriptorProto()))
Request, Response = (
    message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"grpc.health.v1.HealthCheck{name}"))
    for name in ("Request", "Response")
)


def health_service(answer: Callable[[str], str | grpc.StatusCode | bytes]) -> grpc.GenericRpcHandler:
    """`answer` takes the name of a service, and returns its status, an error, or the bytes of the response."""

    def check(request: Any, context: grpc.ServicerContext) -> bytes:
        found = answer(request.service)
        if isinstance(found, grpc.StatusCode):
            context.abort(found, "100% broken")
        return found if isinstance(found, bytes) else Response(status=found).SerializeToString()

    handler = grpc.unary_unary_rpc_method_handler(check, Request.FromString)
    return grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": handler})


def _by_file(service: str) -> str | grpc.StatusCode:
    statuses = {"": "SERVING", "shop.Orders": "NOT_SERVING" if Path("/tmp/down").exists() else "SERVING"}
    return statuses.get(service, grpc.StatusCode.NOT_FOUND)


if __name__ == "__main__":
    server = grpc.server(ThreadPoolExecutor(2), [health_service(_by_file)])
    server.add_insecure_port(f"[::]:{sys.argv[1]}")
    server.start()
    server.wait_for_termination()
