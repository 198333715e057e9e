"""What an administrator needs to know to invite users, and to see who has access."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition
from swarm.network.addresses import split_address
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import Cluster
from swarm.v1.users_pb2 import Access, ListAccessRequest, User
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.client.login.addresses import LoginAddress, digest_of, parse_manager
from orchestrator.client.objects import list_objects

if TYPE_CHECKING:
    from orchestrator.client.caller import Caller
    from orchestrator.client.session import Session


def find_user(client: Session, name: str) -> User | None:
    """Looks for the exact name: a short one may also be the beginning of another user's id."""
    return next((user for user in list_objects(client.control(), "user") if user.spec.name == name), None)


def list_access(managers: Caller[UsersStub]) -> Mapping[str, Access]:
    """The valid credentials and the last login of each user, by user id."""
    return dict(managers.call(lambda stub: stub.ListAccess, ListAccessRequest()).users)


def login_address(client: Session, given: Sequence[str] | None = None) -> tuple[LoginAddress, Cluster]:
    """The address at which users log in, and the cluster.

    Managers often advertise private addresses. So the one by which this client reaches the swarm comes first."""
    managers = client.control()
    cluster = managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster
    if not given:
        members = managers.call(lambda stub: stub.GetInfo, control.GetInfoRequest()).raft.members
        given = [*client.manager_hosts(), *(split_address(member.address)[0] for member in members)]
    if not given:
        raise FailedPrecondition("the managers do not show you their addresses; name one with --address")
    return LoginAddress(tuple(dict.fromkeys(map(parse_manager, given))), digest_of(cluster.ca.certificate_pem)), cluster
