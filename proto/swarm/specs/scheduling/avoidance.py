"""`--avoid`: the services whose nodes a service's tasks stay away from."""

from swarm.basics.errors import InvalidArgument
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.modes import replicas_of
from swarm.specs.syntax.checks import check_name, refuse
from swarm.specs.syntax.setting import Many, unique
from swarm.v1.types_pb2 import Avoidance, ServiceSpec


def avoidance(text: str, where: str) -> Avoidance:
    """Parses `db`, `db=required` or `db=preferred`."""
    service, equals, strength = text.partition("=")
    if equals and strength not in ("required", "preferred"):
        raise InvalidArgument(f"{where} {text[:200]!r} is not SERVICE, SERVICE=required or SERVICE=preferred")
    return Avoidance(service=service, preferred=strength == "preferred")


def show_avoidance(each: Avoidance) -> str:
    return f"{each.service}=preferred" if each.preferred else each.service


class Avoid(Many):
    def check(self, spec: ServiceSpec) -> None:
        super().check(spec)
        names = [each.service for each in spec.task.placement.avoid]
        for name in names:
            check_name(self.path, name)
        unique(self.path, names, "names the service {} twice")
        if spec.name in names:
            raise refuse(self.path, "names the service itself; to keep its own tasks apart, allow 1 replica per node")
        if names and replicas_of(spec) is None:
            raise refuse(self.path, "is for replicated services; keep a global one off some nodes with a constraint")
        if names and (partner := partner_of(spec.task)):
            raise refuse(self.path, f"is not for a sidecar, which runs beside its partner; set it for {partner}")
