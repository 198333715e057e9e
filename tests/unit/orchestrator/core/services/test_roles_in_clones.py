"""A clone loses its domains, which must not turn an application into an undeclared service."""

import pytest
from swarm.v1.stacks_pb2 import Stack

from orchestrator.core.queries.roles import role_of
from orchestrator.core.store import Create, Store
from tests.support.snapshots.volumes import writer


@pytest.mark.parametrize("has_domain", [True, False])
def test_a_service_of_a_clone_is_an_application_if_its_original_is(has_domain: bool) -> None:
    original, cloned, clone = writer("shop"), writer("shop-pr"), Stack(id="c")
    clone.spec.name, clone.copy.source = "shop-pr", "shop"
    if has_domain:
        original.spec.routes.add(domain="shop.test")
    snapshot = Store().snapshot().with_changes([Create(original), Create(cloned), Create(clone)])
    assert role_of(snapshot, cloned).is_application == has_domain


def test_a_published_port_does_not_make_an_application() -> None:
    web = writer("shop")
    web.spec.ports.add(target_port=3000)
    assert role_of(Store().snapshot().with_changes([Create(web)]), web).is_undeclared
