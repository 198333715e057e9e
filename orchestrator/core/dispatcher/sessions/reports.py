"""Checks the form and size of an agent's reports before they enter the log.

A node's certificate proves its identity, not that its reports make sense. Reports are replicated to all managers and
sent to other nodes. Without limits, one broken or hostile agent could fill the log. It could also block all other
statuses with one that is too large for a log entry.
"""

import re
from collections.abc import Iterator

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import is_node_address, may_be_volume_name
from swarm.rules.reports import MAX_DESCRIPTION_BYTES, MAX_STATUS_BYTES, fit_description, fit_status
from swarm.text.escaping import is_word
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

MAX_WORD = 256  # characters of a hostname or a boot id
_CONTAINER_ID = re.compile("[0-9a-f]{64}")


def shorten_and_check_hello(hello: dispatcher.SessionHello) -> None:
    """Shortens the node's description in the agent's first message (its *hello*), in place.

    Raises InvalidArgument if the message is malformed or still too large.
    """
    if not 0 < len(hello.boot_id) <= MAX_WORD:
        raise InvalidArgument(
            f"the agent's first message must have a boot id of 1 to {MAX_WORD} characters; this is a bug"
        )
    shorten_and_check_description(hello.description)


def shorten_and_check_description(description: types.NodeDescription) -> None:
    """Shortens a node's description in place, and removes the volumes whose names are invalid.

    Raises InvalidArgument if the description is malformed or still too large.
    """
    description.CopyFrom(fit_description(description))
    _drop_volumes_with_invalid_names(description)
    if description.ByteSize() > MAX_DESCRIPTION_BYTES:
        raise InvalidArgument(
            f"the node's description has {description.ByteSize()} bytes, but the limit is {MAX_DESCRIPTION_BYTES}; "
            "give the node fewer or shorter labels"
        )
    if len(description.hostname) > MAX_WORD:
        raise InvalidArgument(f"the host's name must have at most {MAX_WORD} characters; rename the host")
    for address in (description.address, description.data_path_address):
        if address and not is_node_address(address):
            raise InvalidArgument(
                f"the node's address {address[:MAX_WORD]!r} is no IP address that other nodes could reach; "
                "correct --advertise-addr or --data-path-addr"
            )
    for request in description.attachments:
        if not _CONTAINER_ID.fullmatch(request.container_id):  # others must not take it for a task or a service
            raise InvalidArgument(
                f"{request.container_id[:MAX_WORD]!r} is not the id of a standalone container; this is a bug in the agent"
            )
    for title, text in _displayed_texts(description):
        if not is_word(text):
            raise InvalidArgument(f"the node's {title} {text[:MAX_WORD]!r} contains control characters; remove them")


def _drop_volumes_with_invalid_names(description: types.NodeDescription) -> None:
    """Removes the reported volumes whose names are invalid.

    The managers may send a reported name to other nodes, to move or copy the volume, and those nodes use it in a file path."""
    for reports in (description.used_volumes, description.volumes, description.contents):
        for position in reversed(range(len(reports))):
            if not may_be_volume_name(reports[position].name):
                del reports[position]
    description.missing_volumes[:] = list(filter(may_be_volume_name, description.missing_volumes))


def _displayed_texts(description: types.NodeDescription) -> Iterator[tuple[str, str]]:
    """Yields the title and the value of each text in a node's description that commands show or other programs read."""
    yield "host name", description.hostname
    yield "system", f"{description.os} {description.architecture}"
    yield "kernel version", description.kernel
    yield "version", description.engine_version
    yield "reason for the last network repair", description.last_repair.reason
    yield "fault", description.fault.detail
    for driver in description.volume_drivers:
        yield "volume driver", f"{driver.name} {driver.error}"
    for path in description.closed_paths:
        yield "error about a connection to another node", path.error
    for failure in description.failed_fetches:
        yield "error about an image download", failure.error
    for task in description.closed_tasks:
        yield "listening address", " ".join(each.address for each in task.listeners)
    for report in description.limit_reports:
        yield "report about a refused connection or a full volume", f"{report.refused} {report.volume}"
    for key, value in description.engine_labels.items():
        yield "label", f"{key}={value}"
    for request in description.attachments:
        yield "container", " ".join((request.container_id, request.network, *request.names))
    for resource in description.resources.generic:
        yield "resource", " ".join((resource.kind, *resource.ids, *resource.aliases))


def shorten_and_check_status(status: types.TaskStatus) -> types.TaskStatus:
    """Returns the status, shortened if it is too large.

    Raises InvalidArgument if it is still too large after that.
    """
    short = fit_status(status)
    if short.ByteSize() > MAX_STATUS_BYTES:
        raise InvalidArgument(
            f"a task's status has {short.ByteSize()} bytes even after shortening, but the limit is {MAX_STATUS_BYTES}; "
            "this is a bug"
        )
    return short
