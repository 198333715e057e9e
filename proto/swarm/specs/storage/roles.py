"""Says whether a service with data is a database, an application or undeclared. Pure.

Only three facts decide: the label `swarm.database`, a standard port of a database, and a domain. Managers and nodes use the
same rule, each with the ports that they know.
"""

from collections.abc import Iterable

from swarm.basics.names import DATABASE_LABEL
from swarm.specs.scheduling.declarations import label_of
from swarm.v1.types_pb2 import DATA_ROLE_DATABASE, EarlierRole, ServiceSpec, Task

# SQL Server, Oracle, MQTT, ZooKeeper, etcd, MySQL, NATS, PostgreSQL, AMQP, CouchDB, Redis, Neo4j, Cassandra, Kafka,
# Elasticsearch, Memcached, Beanstalk, CockroachDB, MongoDB
DATABASE_PORTS = frozenset(
    (1433, 1521, 1883, 2181, 2379, 3306, 4222, 5432, 5672, 5984, 6379, 7687, 9042, 9092, 9200, 11211, 11300, 26257, 27017)
)  # fmt: skip


def seen_ports(task: Task) -> set[int]:
    """The ports that the task has opened, that its image exposes, or that an earlier task has opened."""
    return {*task.status.open_ports, *task.status.exposed_ports, *task.expected.ports}


def database_port(spec: ServiceSpec, seen: Iterable[int]) -> int:
    """The lowest standard port of a database that the service publishes, that its image exposes, or that was `seen`. Or 0."""
    ports = {*seen, *spec.image_ports, spec.image_database_port, *(port.target_port for port in spec.ports)}
    return min(DATABASE_PORTS & ports, default=0)


def record_in_force(record: EarlierRole, spec: ServiceSpec) -> EarlierRole:
    """The record of an upgrade, or an empty one if the service has stated or changed its label since."""
    label = record.label if record.HasField("label") else None
    return record if label_of(spec, DATABASE_LABEL) is label else EarlierRole()


def runs_database(task: Task, spec: ServiceSpec, seen: Iterable[int]) -> bool:
    """Whether a task's node treats it as a database. `seen` are the ports that it has opened, or that its image exposes.

    The managers know these ports only from a service's second task on."""
    if (label := label_of(spec, DATABASE_LABEL)) is not None:
        return label
    return task.role == DATA_ROLE_DATABASE or task.is_database or bool(database_port(spec, seen))


def has_no_start_timeout(task: Task) -> bool:
    """Whether the task is a database's, and may take any time to start unless its spec names a timeout."""
    return task.expected.has_no_timeout or (task.HasField("upgrade") and not task.upgrade.is_undeclared)
