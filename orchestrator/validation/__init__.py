"""Checks that the specs in requests are valid by themselves.

Each check raises InvalidArgument with one sentence. It names the field, what is wrong with it, and what would be right. Checks
that depend on the cluster's state, for example whether a name is taken, are in `orchestrator.api`. It imports only `swarm`.
"""

from swarm.specs.references import ImageReference, parse_image_reference
from swarm.specs.services import check_service_spec

from orchestrator.validation.clusters import check_cluster_spec
from orchestrator.validation.networks import check_network_spec
from orchestrator.validation.nodes import check_node_spec

__all__ = [
    "ImageReference",
    "check_cluster_spec",
    "check_network_spec",
    "check_node_spec",
    "check_service_spec",
    "parse_image_reference",
]
