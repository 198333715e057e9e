"""A host name in a constraint of the proxies means one node, so no worker gets the sites' keys by a new name."""

import random

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.site_certificates_pb2 import SiteCertificate

from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.identity.membership import bootstrap_changes, join_changes, require_cluster
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.findings.routes.proxies import proxy_findings
from tests.support.managers.api import CONTEXT, Api, web
from tests.support.managers.dispatcher_worlds import complete

EDGE = "node.hostname==edge"
KEY = b"the key of a site"


class Swarm(Api):
    """The manager m1, a route, and the workers w1 (`edge`) and w2 (`other`)."""

    async def begin(self, *constraints: str) -> Swarm:
        spec = types.ClusterSpec(name="default", proxy={"constraints": constraints})
        first = bootstrap_changes(
            spec,
            cluster_id="c",
            authority=self.authority,
            node_id="m1",
            hostname="host1",
            address="192.0.2.1",
            availability=types.AVAILABILITY_ACTIVE,
            ids=self.ids,
            rng=random.Random(3),
        )
        routed = types.Service(id="web", spec=web())
        routed.spec.routes.add(domain="a.test")
        site = SiteCertificate(id="site", spec={"name": "a.test"}, private_key_pem=KEY, in_use=True)
        await self.transactions.commit(first)
        await self.transactions.commit([Create(routed), Create(site)])
        await self.join("w1", "edge")
        await self.join("w2", "other")
        return self

    async def join(self, node_id: str, hostname: str) -> None:
        changes = join_changes(
            self.snapshot,
            node_id=node_id,
            role=types.NODE_ROLE_WORKER,
            hostname=hostname,
            address=f"192.0.2.1{node_id[1:]}",
            availability=types.AVAILABILITY_ACTIVE,
        )
        await self.transactions.commit(changes)

    async def change(self, node_id: str, **fields: object) -> None:
        node = copy_of(self.snapshot.nodes[node_id])
        node.MergeFrom(types.Node(**fields))
        await self.transactions.commit([Update(node)])

    async def rename(self, node_id: str, hostname: str) -> None:
        await self.change(node_id, description={"hostname": hostname})

    async def remove(self, node_id: str) -> None:
        await self.service.RemoveNode(control.RemoveNodeRequest(reference=node_id, force=True), CONTEXT)

    async def select(self, *constraints: str) -> list[str]:
        """Sends the spec back as a client does, and returns the warnings."""
        cluster = (await self.service.GetCluster(control.GetClusterRequest(), CONTEXT)).cluster
        request = control.UpdateClusterRequest(spec=cluster.spec, version=cluster.meta.version)
        request.spec.proxy.constraints[:] = constraints
        return list((await self.service.UpdateCluster(request, CONTEXT)).warnings)

    def proxies(self) -> set[str]:
        """The workers that get the site's key."""
        mirrors = AssignmentTracker(self.snapshot)
        found = {id_ for id_ in self.snapshot.nodes.ids() if KEY.decode() in str(complete(mirrors, id_).objects)}
        assert found == {node.id for node in proxy_nodes(self.snapshot)}
        return found - {"m1"}

    def notes(self) -> list[Finding]:
        return [each for each in proxy_findings(self.snapshot) if each.kind == "proxy-constraint" and each.note]


async def with_edge() -> Swarm:
    swarm = await Swarm().begin()
    assert await swarm.select(EDGE) == [] and swarm.proxies() == {"w1"} and not swarm.notes()
    return swarm


@pytest.mark.parametrize("name", ["edge", "EDGE"])
async def test_a_worker_that_takes_the_name_gets_no_keys(name: str) -> None:
    swarm = await with_edge()
    await swarm.rename("w2", name)
    assert swarm.proxies() == {"w1"}
    (note,) = swarm.notes()
    assert note.problem.endswith("selects node w1, and that name belongs to nodes w1, w2") and "w2" not in note.advice
    await swarm.remove("w1")
    assert swarm.proxies() == set()


async def test_a_client_that_sends_the_spec_back_changes_nothing() -> None:
    swarm = await with_edge()
    await swarm.rename("w1", "gate")
    await swarm.rename("w2", "edge")
    assert await swarm.select("node.hostname == Edge", "node.role==worker") == []
    assert swarm.proxies() == {"w1"}
    assert require_cluster(swarm.snapshot).spec.proxy.constraints[0] == "node.hostname == Edge"
    await swarm.select()
    await swarm.select(EDGE)
    assert swarm.proxies() == {"w2"}


async def test_constraints_that_no_label_can_meet_get_no_advice_to_label_a_node() -> None:
    swarm = await Swarm().begin(EDGE, "node.hostname==other")
    (found,) = (each for each in proxy_findings(swarm.snapshot) if each.kind == "no-proxy")
    assert found.advice.startswith("choose other nodes: ")


@pytest.mark.parametrize("constraints", [["node.labels.egde==true"], ["node.hostname==egde"], [EDGE, "node.id==w2"]])
async def test_constraints_that_would_take_all_sites_offline_are_refused(constraints: list[str]) -> None:
    swarm = await with_edge()
    with pytest.raises(FailedPrecondition, match="all sites would go offline"):
        await swarm.select(*constraints)
    assert swarm.proxies() == {"w1"}


async def test_a_proxy_that_is_renamed_stays_one() -> None:
    swarm = await with_edge()
    await swarm.rename("w1", "gate")
    assert swarm.proxies() == {"w1"}
    assert swarm.notes()[0].problem.endswith("selects node w1, and that name belongs to no node")


async def test_an_excluded_worker_stays_out_under_any_name() -> None:
    swarm = await Swarm().begin()
    await swarm.select("node.hostname!=edge")
    await swarm.join("w3", "edge")
    await swarm.rename("w1", "x")
    await swarm.rename("w3", "y")
    assert swarm.proxies() == {"w2"}


async def test_a_name_that_no_node_has_means_the_next_one_that_joins() -> None:
    swarm = await Swarm().begin("node.labels.edge==true")
    (warning,) = await swarm.select("node.hostname==new")
    assert "no node has that name" in warning
    await swarm.rename("w2", "new")
    assert swarm.proxies() == set()
    await swarm.join("w3", "new")
    await swarm.join("w4", "new")
    assert swarm.proxies() == {"w3"}


async def test_a_new_swarm_remembers_the_node_that_joins() -> None:
    swarm = await Swarm().begin(EDGE)
    await swarm.rename("w2", "edge")
    assert swarm.proxies() == {"w1"}


async def test_a_name_that_two_nodes_have_is_refused_unless_one_has_left() -> None:
    swarm = await Swarm().begin()
    await swarm.rename("w2", "edge")
    with pytest.raises(InvalidArgument, match=r"the nodes w1, w2 have that name; write node\.id==ID"):
        await swarm.select(EDGE)
    await swarm.select("node.hostname!=edge")
    await swarm.change("w1", status={"state": types.NODE_STATE_DOWN, "cause": types.NODE_CAUSE_LEFT})
    await swarm.select(EDGE)
    assert swarm.proxies() == {"w2"}


async def test_a_host_that_joins_under_the_name_takes_over_when_the_old_node_is_removed() -> None:
    """As in `node replace`."""
    swarm = await with_edge()
    await swarm.change("w1", status={"state": types.NODE_STATE_DOWN})
    await swarm.join("w3", "edge")
    await swarm.rename("w2", "edge")
    assert swarm.proxies() == {"w1"}
    await swarm.remove("w1")
    assert swarm.proxies() == {"w3"}


async def test_a_host_that_joins_after_the_removal_takes_over_at_once() -> None:
    swarm = await with_edge()
    await swarm.remove("w1")
    await swarm.rename("w2", "edge")
    await swarm.join("w3", "edge")
    assert swarm.proxies() == {"w3"}


async def test_none_of_two_successors_is_chosen() -> None:
    swarm = await with_edge()
    await swarm.join("w3", "edge")
    await swarm.join("w4", "edge")
    await swarm.remove("w1")
    assert swarm.proxies() == set() and swarm.notes()
    await swarm.remove("w3")
    assert swarm.proxies() == {"w4"} and not swarm.notes()


@pytest.mark.parametrize(
    "constraint", ["engine.labels.edge==1", "node.platform.arch==arm64", "node.platform.os==linux"]
)
async def test_other_keys_that_a_host_reports_are_refused_unless_they_apply_already(constraint: str) -> None:
    with pytest.raises(FailedPrecondition, match=f"a host can claim to meet {constraint}"):
        await (await Swarm().begin()).select(constraint)
    swarm = await Swarm().begin(constraint)
    assert await swarm.select(constraint, "node.id!=x") == []
    assert constraint in swarm.notes()[0].problem
    assert await swarm.select(constraint, "node.role==manager", "node.labels.a!=b", "node.id!=x") == []
    assert not swarm.notes()


async def test_a_reported_key_that_excludes_no_worker_is_accepted() -> None:
    swarm = await Swarm().begin()
    assert await swarm.select("engine.labels.edge!=no") == [] and swarm.proxies() == {"w1", "w2"}
