"""The restart policies of standalone containers."""

from swarm.basics.errors import InvalidArgument
from swarm.v1.containers_pb2 import LocalContainerSpec

NO, ALWAYS, ON_FAILURE, UNLESS_STOPPED = "no", "always", "on-failure", "unless-stopped"


def check_restart_rule(spec: LocalContainerSpec) -> None:
    """Raises InvalidArgument with Docker's message if the restart policy is invalid."""
    rule = spec.restart
    if rule.name not in ("", NO, ALWAYS, ON_FAILURE, UNLESS_STOPPED):
        raise InvalidArgument(
            f"invalid restart policy: unknown policy '{rule.name[:80]}'; use one of "
            "'no', 'always', 'on-failure', or 'unless-stopped'"
        )
    if rule.maximum and rule.name != ON_FAILURE:
        raise InvalidArgument("invalid restart policy: maximum retry count can only be used with 'on-failure'")
    if spec.auto_remove and rule.name not in ("", NO):
        raise InvalidArgument("can't create 'AutoRemove' container with restart policy; leave out --rm or --restart")
