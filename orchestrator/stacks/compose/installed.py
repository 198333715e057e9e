"""What a stack has in the swarm already. Manifests mean something else at their first deployment than at later ones."""

from collections.abc import Callable
from dataclasses import dataclass

from swarm.rules.feature_levels import SUPPORTED


@dataclass(frozen=True)
class Installed:
    """Says what a swarm has already. The functions take full names, and may ask the swarm. The default is an empty swarm."""

    has_secret: Callable[[str], bool] = lambda name: False
    config: Callable[[str], bytes | None] = lambda name: None
    may_autoscale: Callable[[str], bool] = lambda name: True  # the service is new, or autoscales already
    feature_level: Callable[[], int] = lambda: SUPPORTED
