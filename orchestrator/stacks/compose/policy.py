"""Reads `x-release`, the release policy of a stack."""

import difflib

from swarm.v1.stacks_pb2 import RehearsalSpec, ReleasePolicy

from orchestrator.stacks.compose.finishing import no_service
from orchestrator.stacks.compose.nodes import Node, Problems, plain
from orchestrator.stacks.compose.shapes import Boolean, ExactCommand, ReadContext, Record, Table, Text, Texts
from orchestrator.stacks.model import short_name
from orchestrator.validation.rehearsals import check_destinations, check_schedule, check_size


class _Policy(Record):
    def read(self, node: Node, context: ReadContext) -> Node:
        """Reads the policy, or ignores with a warning a value that has none of its keys.

        Files for Docker may use this name for a YAML anchor."""
        keys = node.value if isinstance(node.value, dict) else ()
        if node.value and not any(difflib.get_close_matches(key, self.fields, cutoff=0.8) for key in keys):
            context.problems.warn(node, f"ignored: it has none of {', '.join(self.fields)}")
            return node.with_value(None)
        return super().read(node, context)


POLICY = _Policy(
    {
        "rehearse": Boolean().about("Try each release and its rollback on a clone first"),
        "checks": Table(ExactCommand()).about("For each service, a command that must succeed in the clone"),
        "allow-egress": Texts().about("Addresses outside that the clone may connect to"),
        "prove-backups": Text(lambda cron, _: check_schedule(cron)).about("When to restore the backups in a clone"),
    }
)


def policy_of(model: Node, problems: Problems) -> ReleasePolicy | None:
    if (node := model.value.get("x-release")) is None or node.value is None:
        return None
    policy = ReleasePolicy(
        rehearse=node.get("rehearse"), egress=node.get("allow-egress"), prove_backups=node.get("prove-backups")
    )
    for service, command in node.value.get("checks", Node({})).value.items():
        if service not in model.value["services"].value:
            problems.error(command, no_service(service))
        elif not command.value:
            problems.error(command, "needs a command")
        policy.checks.add(service=short_name(service), command=plain(command))
    with problems.at(node.value.get("allow-egress", node)):
        check_destinations(policy.egress)
    with problems.at(node.value.get("checks", node)):
        check_size(RehearsalSpec(checks=policy.checks, egress=policy.egress))
    return policy
