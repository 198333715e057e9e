"""The file node.json. It stores a node's membership, so that the node can resume it after a restart."""

import json
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, fields, replace
from itertools import zip_longest
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, ResourceExhausted
from swarm.basics.names import AGENT_PORT
from swarm.host import durable
from swarm.identity.peers import Peer, Role
from swarm.network.addresses import join_address, split_address
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

SCHEMA_VERSION = 1
FILE_NAME = "node.json"


@dataclass(frozen=True)
class NodeRecord:
    """One membership. `managers` are the addresses of the managers' cluster ports, as last received from the
    managers."""

    node_id: str
    cluster_id: str
    address: str
    listen_address: str = "0.0.0.0"  # safe, because every call is authenticated
    agent_port: int = AGENT_PORT
    number: int = 0  # Node.number; 0 until the first session
    managers: tuple[str, ...] = ()
    manager_ids: tuple[str, ...] = ()  # only these may call this node; empty until the first session
    default_registry: str = ""
    boot_counter: int = 0
    availability: int = types.AVAILABILITY_ACTIVE
    data_path_address: str = ""  # empty: `address`
    behind_nat: bool = False  # `address` is then known only in the host's own network

    def with_boot(self) -> NodeRecord:
        return replace(self, boot_counter=self.boot_counter + 1)

    def with_settings(self, settings: dispatcher.SessionSettings) -> NodeRecord:
        """The record with the managers' new settings. Ignores an empty list of managers, because the node could not
        reconnect without one. They may still list this node at an address that it has left."""
        managers = (
            _at(each.address, self.address) if each.node_id == self.node_id else each.address
            for each in settings.managers
        )
        return replace(
            self,
            number=settings.node.number or self.number,
            managers=tuple(managers) or self.managers,
            manager_ids=tuple(manager.node_id for manager in settings.managers) or self.manager_ids,
            default_registry=settings.default_registry,
        )

    def with_managers(self, addresses: Sequence[str]) -> NodeRecord:
        """Puts addresses before the known ones, which stay in case of a typing error. Their ids are not known."""
        known = dict(zip_longest(self.managers, self.manager_ids, fillvalue=""))
        managers = tuple(dict.fromkeys((*addresses, *self.managers)))
        return replace(self, managers=managers, manager_ids=tuple(known.get(each, "") for each in managers))

    def moved(self, old: str, new: str) -> NodeRecord:
        """The same membership, after the host's address `old` has become `new`."""
        address, listen, data_path = (
            new if each == old else each for each in (self.address, self.listen_address, self.data_path_address)
        )
        return replace(
            self,
            address=address,
            listen_address=listen,
            data_path_address="" if data_path == address else data_path,
            managers=tuple(_at(each, new) if split_address(each)[0] == old else each for each in self.managers),
        )


def _at(endpoint: str, host: str) -> str:
    """HOST:PORT with another host."""
    return join_address(host, split_address(endpoint)[1])


class NodeFile:
    """The node's record in STATE/node.json. It exists only while the node is a member."""

    def __init__(self, state: Path) -> None:
        self.path = state / FILE_NAME

    def load(self) -> NodeRecord | None:
        """Reads the node's record.

        None if the node is not a member. Raises FailedPrecondition if the file is not readable."""
        try:
            value = json.loads(self.path.read_bytes())
            if value.pop("schema") != SCHEMA_VERSION:
                raise ValueError("it was written by another version of this program")
            managers = value["managers"]  # up to level 10, an object of addresses and ids
            ids = managers.values() if isinstance(managers, dict) else value.get("manager_ids", ())
            value.update(managers=tuple(managers), manager_ids=tuple(ids))
            known = {each.name for each in fields(NodeRecord)}
            return NodeRecord(**{name: each for name, each in value.items() if name in known})
        except FileNotFoundError:
            return None
        except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
            raise FailedPrecondition(f"{self.path} cannot be read: {error}") from error

    def write(self, record: NodeRecord) -> None:
        durable.make_directory(self.path.parent, 0o700)
        data = json.dumps({"schema": SCHEMA_VERSION, **asdict(record)}, indent=1).encode()
        try:
            durable.write_atomically(self.path, data)
        except OSError as error:
            raise ResourceExhausted(f"{self.path} cannot be written: {error}") from error


def is_unknown_manager(peer: Peer, managers: Collection[str]) -> bool:
    """Whether `peer` has a manager's certificate but is no known manager, and so must be refused.

    `managers` are the manager ids from the last session. Before the first session the list is empty, and no manager needs
    to call this node yet.

    The certificate alone is not enough: that of a removed or demoted manager can be valid for months."""
    return peer.role is Role.MANAGER and peer.name not in managers
