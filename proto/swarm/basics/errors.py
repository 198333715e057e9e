"""The one error hierarchy.

Each error has a gRPC status, an exit code for commands, and one sentence for the user: what happened, to what, and what
to do. `to_status` and `from_rpc` carry an error over the wire and keep its class. Anything that is not a `SwarmError`
is a bug. The user sees it as an `InternalError`, never as a traceback.

Exit codes are stable. docs/reference/scripts.md lists them.
"""

import errno
import re
from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:  # importing grpc takes longer than many short commands run
    import grpc

KIND_METADATA_KEY = "swarm-error-kind"
MAX_MESSAGE_LENGTH = 7000  # in HTTP/2 trailers, which are limited to 8 KiB by default


class SwarmError(Exception):
    """Base of all errors that users see. `str(error)` is the sentence for the user."""

    status: ClassVar[str] = "INTERNAL"  # the name of a grpc.StatusCode
    exit_code: ClassVar[int] = 1

    @property
    def kind(self) -> str:
        """The class name that is sent to the caller. A subclass from another module is sent as its nearest base
        class in this module, because the caller may not know it."""
        return next(kind.__name__ for kind in type(self).__mro__ if kind.__module__ == __name__)


class InternalError(SwarmError):
    """A bug in this program, or in something that it runs on."""


class InvalidArgument(SwarmError):
    """The request is wrong in every state of the swarm."""

    status = "INVALID_ARGUMENT"
    exit_code = 2


class CommandNotFound(InvalidArgument):
    """A container's image does not have its command."""

    shell_code = 127  # the exit code of the container, as in shells


class MissingInput(InvalidArgument):
    """The user's machine lacks a file or a variable, or the user cannot read that file."""


class NotFound(SwarmError):
    status = "NOT_FOUND"
    exit_code = 3


class NoSuchContainer(NotFound):
    """The container is missing, and not its node or its image."""


class AlreadyExists(SwarmError):
    """A name, a port or an address is already taken."""

    status = "ALREADY_EXISTS"
    exit_code = 4


class Conflict(SwarmError):
    """The object changed after the caller read it. The caller should read it again and retry."""

    status = "ABORTED"
    exit_code = 4


class InUse(SwarmError):
    """Something still uses the object."""

    status = "FAILED_PRECONDITION"
    exit_code = 4


class FailedPrecondition(SwarmError):
    """The current state does not allow the request."""

    status = "FAILED_PRECONDITION"
    exit_code = 10


class CommandNotExecutable(FailedPrecondition):
    """A container's command exists, but the kernel refuses to execute it."""

    shell_code = 126


class RegistrySilent(FailedPrecondition):
    """A registry did not say what a tag means now, so nothing was changed. Only callers that ask for it get this error."""


class ManagerLocked(FailedPrecondition):
    """The manager waits for the swarm's unlock key and did nothing. Another manager can serve the call."""


class Unavailable(SwarmError):
    """No manager is reachable, there is no leader or no quorum, or a peer is down. Retry later."""

    status = "UNAVAILABLE"
    exit_code = 5


class NotLeader(Unavailable):
    """This manager is not the leader. It wrote nothing, so the caller can safely ask the leader."""


class NotManager(Unavailable):
    """This host is no manager any more. Nothing was done; another manager can serve the call."""


class Busy(Unavailable):
    """The manager already serves as many callers as it can. The caller should retry."""


class PermissionDenied(SwarmError):
    status = "PERMISSION_DENIED"
    exit_code = 6


class ManagerDemoted(PermissionDenied):
    """The caller acts as a manager but is no manager any more. Nothing was done; another manager can serve the call."""


class Unauthenticated(SwarmError):
    """A certificate or token is missing, expired, revoked or from another cluster."""

    status = "UNAUTHENTICATED"
    exit_code = 6


class CertificateOutdated(Unauthenticated):
    """The certificate of a user who logged in has expired, or its CA was replaced. The client can renew it."""


class UserDisabled(Unauthenticated):
    """The token is valid, and works again if its user is enabled."""


class NodeRemoved(Unauthenticated):
    """This manager does not know the caller as a member. Only a majority of managers can confirm that it was
    removed."""


class HistoryCut(Unauthenticated):
    """The caller is a manager, but the swarm was recovered or restored without it. Unlike after `NodeRemoved`, its host
    does not leave automatically, because the manager's data may still be needed."""


class DeadlineExceeded(SwarmError):
    status = "DEADLINE_EXCEEDED"
    exit_code = 7


class ResourceExhausted(SwarmError):
    """A disk, a queue or an address pool is full."""

    status = "RESOURCE_EXHAUSTED"
    exit_code = 8


class OutcomeUnknown(SwarmError):
    """The write may or may not have happened. The caller can safely retry with the same request id."""

    status = "UNKNOWN"
    exit_code = 9


def is_disk_full(error: BaseException) -> bool:
    """Whether the disk or a quota is full."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def is_host_exhausted(error: BaseException) -> bool:
    """Whether this host ran out of memory or file descriptors. This is temporary and does not mean that the request
    is wrong."""
    return isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)


def first_error(errors: BaseExceptionGroup) -> BaseException:
    """The first failure in the group. A SwarmError is preferred over other exceptions."""
    first: BaseException = errors.subgroup(SwarmError) or errors
    while isinstance(first, BaseExceptionGroup):
        first = first.exceptions[0]
    return first


_KINDS = {name: kind for name, kind in globals().items() if isinstance(kind, type) and issubclass(kind, SwarmError)}


def kind_named(name: str) -> type[SwarmError]:
    """The class with this name (see `SwarmError.kind`), or InternalError if this version does not know it."""
    return _KINDS.get(name, InternalError)


_BY_STATUS: dict[str, type[SwarmError]] = {
    "INVALID_ARGUMENT": InvalidArgument,
    "NOT_FOUND": NotFound,
    "ALREADY_EXISTS": AlreadyExists,
    "ABORTED": Conflict,
    "FAILED_PRECONDITION": FailedPrecondition,
    "UNAVAILABLE": Unavailable,
    "PERMISSION_DENIED": PermissionDenied,
    "UNAUTHENTICATED": Unauthenticated,
    "DEADLINE_EXCEEDED": DeadlineExceeded,
    "RESOURCE_EXHAUSTED": ResourceExhausted,
    "UNKNOWN": OutcomeUnknown,
    "CANCELLED": Unavailable,
    "UNIMPLEMENTED": FailedPrecondition,
}


def to_status(error: SwarmError) -> tuple[grpc.StatusCode, str, tuple[tuple[str, str], ...]]:
    """The status, details and trailing metadata that carry `error` to the caller."""
    import grpc

    message = str(error).encode(errors="backslashreplace").decode()  # it may name a file whose name is not UTF-8
    return grpc.StatusCode[error.status], _cut(message), ((KIND_METADATA_KEY, error.kind),)


def _cut(message: str) -> str:
    """The beginning of the message that fits into the trailers, where gRPC writes %XX for each byte outside of ASCII."""
    size = 0
    for position, letter in enumerate(message):
        size += 1 if " " <= letter <= "~" and letter != "%" else 3 * len(letter.encode(errors="replace"))
        if size > MAX_MESSAGE_LENGTH:
            return message[:position]
    return message


# What grpc.aio says, with the status INTERNAL, if the connection breaks while it sends a message.
_BROKEN_WHILE_SENDING = "Internal error from Core"


def from_rpc(error: grpc.RpcError, peer: str = "") -> SwarmError:
    """Converts the error of a failed call. `peer` names the server in messages about the connection."""
    import grpc

    # The errors of asynchronous and blocking stubs both have code(), details() and trailing_metadata().
    if not isinstance(error, (grpc.aio.AioRpcError, grpc.Call)):
        return InternalError(f"the call failed: {error}")
    details = error.details() or error.code().name.lower()
    if kind := sent_kind(error):
        return kind(details)
    code = error.code().name
    if details == _BROKEN_WHILE_SENDING:
        code, details = "UNAVAILABLE", "it closed while a message was sent"
    return _BY_STATUS.get(code, InternalError)(_describe(code, details, peer or "the other side"))


def sent_kind(error: grpc.aio.AioRpcError | grpc.Call) -> type[SwarmError] | None:
    """The class of the error that the server raised. None if the error comes from gRPC itself."""
    for key, value in error.trailing_metadata() or ():
        if key == KIND_METADATA_KEY:
            return _KINDS.get(value.decode() if isinstance(value, bytes) else value)
    return None


def _describe(code: str, details: str, peer: str) -> str:
    """Turns gRPC's own error text into a sentence. `code` is the name of the status."""
    match code:
        case "UNAVAILABLE" | "CANCELLED":
            reason = connection_reason(details)
            if "connect" in details.partition(";")[0] and "all addresses" in details:
                return f"{peer} cannot be reached ({reason})"
            return f"the connection to {peer} broke ({reason})"
        case "DEADLINE_EXCEEDED":
            return f"{peer} did not answer in time"
        case "UNIMPLEMENTED":
            return f"{peer} does not offer this call; use port 2378, and the same version of the program on both sides"
        case _:
            return f"{peer}: {details}"


def connection_reason(details: str) -> str:
    """The innermost reason in gRPC's text about a failed connection."""
    last = details.rpartition("last error: ")[2]
    verification = re.search(r"CERTIFICATE_VERIFY_FAILED: ([a-z ]+)", last)
    if verification is not None:
        return f"TLS: {verification[1].strip()}"
    reason = re.sub(r"^(?:[A-Z_]+: )?(?:(?:ipv[46]|unix):\S+: )?", "", last).partition(";")[0]
    reason = re.sub(r"^Stream removed \((.*)\)$", r"\1", reason)
    reason = re.sub(
        r"^(?:Failed to connect to remote host: )?(?:recvmsg:|connect: |getsockopt\(SO_ERROR\): )?", "", reason
    )
    reason = re.sub(r"\s*\(\d+\)", "", reason)
    return reason or "no reason given"
