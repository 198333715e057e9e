"""Queries for the requests that a service counts itself, with OpenTelemetry or a common library. Pure.

Each query has one value for each service without a domain. It reads the series as they were scraped, so it needs no rule in
Prometheus. Two libraries for one protocol see the same requests, so only the first one that a service exports counts.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

SERVICE = 'service=~"$service"'
_MILLISECONDS = 1000


class Library(NamedTuple):
    """The names under which a library exports the requests that a server has handled."""

    histogram: str
    status: str  # the label with the status code
    operation: str  # the label with the path or the gRPC service
    counter: str = ""  # if the histogram lacks the status
    per_second: int = 1  # of the histogram's unit


class Protocol(NamedTuple):
    """`errors` has a pattern for the status codes of each class. `probes` matches health checks and scrapes."""

    errors: Mapping[str, str]
    probes: str
    libraries: tuple[Library, ...]


# OpenTelemetry's exporter for JavaScript leaves the unit out of its names.
HTTP = Protocol(
    {"5xx": "5..", "4xx": "4.."},
    "/(metrics|healthz?|readyz?|livez?|actuator/.*)/?",
    (
        Library("http_server_request_duration_seconds", "http_response_status_code", "http_route"),  # OpenTelemetry
        Library("http_server_request_duration", "http_response_status_code", "http_route"),
        Library("http_server_duration_milliseconds", "http_status_code", "http_route", per_second=_MILLISECONDS),
        Library("http_server_duration", "http_status_code", "http_route", per_second=_MILLISECONDS),
        Library("http_server_requests_seconds", "status", "uri"),  # Micrometer
        Library("flask_http_request_duration_seconds", "status", "path"),  # prometheus-flask-exporter
        Library("http_request_duration_seconds", "status_code", "path"),  # express-prom-bundle
        Library("http_request_duration_seconds", "code", "endpoint"),  # prometheus-net
        Library("http_request_duration_seconds", "status", "path"),  # many programs with prom-client
        Library("http_request_duration_highr_seconds", "status", "handler", "http_requests_total"),  # FastAPI
        Library("http_request_duration_seconds", "code", "handler", "http_requests_total"),  # promhttp
    ),
)
# The server's errors are those of OpenTelemetry's conventions. Libraries write a number, NOT_FOUND or NotFound.
GRPC = Protocol(
    {
        "5xx": "(?i)2|4|1[2-5]|unknown|deadline.*|unimplemented|internal|unavailable|data.*",
        "4xx": "(?i)[135-9]|1[016]|(cancel|invalid|not|already|permission|resource|failed|aborted|out|unauth).*",
    },
    "/?grpc.health.*",
    (
        Library("rpc_server_call_duration_seconds", "rpc_response_status_code", "rpc_method"),  # OpenTelemetry
        Library("rpc_server_call_duration_seconds", "rpc_grpc_status_code", "rpc_service"),
        Library("rpc_server_duration_milliseconds", "rpc_grpc_status_code", "rpc_service", per_second=_MILLISECONDS),
        Library("grpc_server_call_duration_seconds", "grpc_status", "grpc_method"),  # gRPC itself
        Library("grpc_server_handling_seconds", "grpc_code", "grpc_service", "grpc_server_handled_total"),  # Go, Python
        Library("grpc_server_handled_latency_seconds", "code", "grpc_service", "grpc_server_handled_total"),  # Java
    ),
)


def requests(window: str) -> str:
    """The requests a second."""
    return _joined("sum", lambda protocol, each: f"sum by (service) (rate({_counts(protocol, each)}[{window}]))")


def share(code: str, window: str) -> str:
    """The share of the requests whose status is of the class `code`."""

    def errors(protocol: Protocol, library: Library) -> str:
        failed = _counts(protocol, library, protocol.errors[code])
        return f"sum by (service) (rate({failed}[{window}]) or 0 * {_counts(protocol, library)})"

    return f"{_joined('sum', errors)} / ({requests(window)} > 0)"


def latency(quantile: float, window: str) -> str:
    """A quantile in seconds. Buckets of different libraries cannot be added up, so it is that of the slower protocol."""

    def of_library(protocol: Protocol, library: Library) -> str:
        rates = f"sum by (service, le) (rate({_buckets(protocol, library)}[{window}]))"
        return f"histogram_quantile({quantile}, {rates}){_in_seconds(library)} >= 0"

    return _joined("max", of_library)


def latency_buckets() -> str:
    """The bounds of the buckets behind `latency`, as `Figure.buckets` needs them."""

    def of_protocol(protocol: Protocol) -> str:
        bounds = (
            f"group by (service, le) ({_buckets(protocol, each)}){_in_seconds(each)}" for each in protocol.libraries
        )
        return " or on (service) ".join(bounds)

    return f"(({of_protocol(HTTP)}) or ({of_protocol(GRPC)}))"


def _buckets(protocol: Protocol, library: Library) -> str:
    status = "" if library.counter else f', {library.status}!=""'
    unary = ', grpc_type!~"(?i).*stream.*"' if protocol is GRPC else ""  # a stream may last for hours
    return f"{library.histogram}_bucket{{{_labels(protocol, library)}{status}{unary}}}"


def _in_seconds(library: Library) -> str:
    return "" if library.per_second == 1 else f" / {library.per_second}"


def _labels(protocol: Protocol, library: Library) -> str:
    return f'{SERVICE}, {library.operation}!~"{protocol.probes}"'


def _counts(protocol: Protocol, library: Library, status: str = ".+") -> str:
    name = library.counter or f"{library.histogram}_count"
    return f'{name}{{{_labels(protocol, library)}, {library.status}=~"{status}"}}'


def _joined(operator: str, query_of: Callable[[Protocol, Library], str]) -> str:
    """Aggregates the values of both protocols, each from the first library that has one."""
    http, grpc = (" or ".join(query_of(protocol, each) for each in protocol.libraries) for protocol in (HTTP, GRPC))
    both = f'label_replace({grpc}, "protocol", "grpc", "", "") or {http}'
    return f"({operator} by (service) ({both}) unless on (service) swarm_route_responses_total{{{SERVICE}}})"
