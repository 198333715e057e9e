"""What commands tell a member of a team, and what the audit log says of the member's attempts."""

import pytest

from tests.support.cli.teams import Swarm, swarm

__all__ = ["swarm"]
pytestmark = pytest.mark.slow


def test_the_audit_log_names_what_was_refused(swarm: Swarm) -> None:
    (value := swarm.directory / "value").write_text("hunter2")
    (swarm.directory / "Dockerfile").write_text("FROM scratch")
    swarm.run("ann", "service create -d --name shop-web nginx")
    for user, line, *records in (
        ("ann", "service update -d --cap-add NET_ADMIN shop-web", "service update|shop-web"),
        ("ann", "team update --domain-add a.test shop", "team update|shop"),
        ("ann", f"secret create key {value}", "secret create|key"),
        ("bob", swarm.deploy("build: ."), "stack check|shop", "deployment abandon|shop"),
        ("bob", "stack rm shop", "stack remove|shop"),
        ("bob", "service stop shop-web", "service stop|shop-web"),
    ):
        swarm.refused(user, line)
        logged = swarm.run("admin", "audit --format {{.Action}}|{{.Name}} -n " + str(len(records)))
        assert all(record in logged for record in records)


def test_monitoring_is_not_called_missing_because_a_member_cannot_see_it(swarm: Swarm) -> None:
    swarm.run("admin", "monitoring enable --detach")
    assert "--domain NAME,login=TEAM" in swarm.refused("ann", "monitoring open")
