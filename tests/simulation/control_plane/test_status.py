"""After any fault: if a client cannot reach a service that should run, `status` has a problem that names it.

What a client reaches follows from the hosts' containers, not from the store.
"""

import pytest

from tests.support.simulations.control_plane.health import Site
from tests.support.simulations.control_plane.seeds import SEEDS
from tests.support.simulations.control_plane.world import DOWN_AFTER


@pytest.mark.parametrize("seed", SEEDS)
def test_a_service_that_no_client_reaches_is_named(seed: int) -> None:
    site = Site(seed)
    site.run(120)
    assert all(map(site.is_reachable, site.snapshot.services)) and not site.findings()
    for _ in range(20):
        site.any_fault()
        site.run(DOWN_AFTER + site.rng.choice((0.1, 2.0, 15.0)))
        found = site.findings()
        for service in site.snapshot.services:
            about = [each for each in found if (each.type, each.name) == ("service", service.spec.name)]
            if service.stopped:
                assert "stopped" in {each.kind for each in about}
            elif not site.is_reachable(service):
                assert any(not each.note for each in about), (service.spec.name, about)
