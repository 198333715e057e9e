"""The settings of autoscaling. Pure.

The replicas in the spec are the minimum. The managers keep their own count in `Service.scaling`, so it is no drift, and
neither a deployment nor a rollback resets it. `orchestrator.core.controllers.scaling` chooses it.
"""

import math

from swarm.basics.errors import InvalidArgument
from swarm.specs.networking.networks import partner_of
from swarm.specs.promql import check_expression
from swarm.specs.scheduling.modes import MAX_REPLICAS, current_replicas, is_autoscaled, mode_name, most_replicas
from swarm.specs.syntax.checks import in_field, refuse
from swarm.specs.syntax.setting import Given, One, Section, SettingContext
from swarm.specs.syntax.values import Count, Cpus, Text
from swarm.v1.types_pb2 import Service, ServiceSpec

MAX_REQUESTS = 1_000_000  # a second, for one task


def keep_count(old: Service, new: Service) -> None:
    """Carries the autoscaled number of replicas over to `new`, which has a new spec.

    While it autoscales, only the load or a lower maximum takes replicas away."""
    if not new.spec.autoscale.max_replicas:
        new.ClearField("scaling")
    elif is_autoscaled(old.spec) and not is_autoscaled(new.spec):
        return  # a deployment may scale it to 0 between two steps
    elif old.spec.mode.replicated.replicas and new.spec != old.spec:
        new.scaling.replicas = min(current_replicas(old), most_replicas(new.spec))


class _Expression(Text):
    def check(self, field: str, value: str) -> None:
        with in_field(field):
            check_expression(value, allows_scalar=True)

    def show(self, value: str) -> str:
        return " ".join(value.split())


class _Amount(Text):
    """A number that may have a fraction."""

    def parse(self, text: str, where: str) -> float:
        try:
            return float(text)
        except ValueError:
            raise InvalidArgument(f"{where} {text!r} is not a number; write one such as 20 or 0.5") from None

    def check(self, field: str, value: float) -> None:
        if not 0 < value < math.inf:
            raise refuse(field, f"must be a number above 0, and is {value:g}")

    def show(self, value: float) -> str:
        return f"{value:.15g}"


class _Option(One):
    """A setting of autoscaling, which 0 or an empty text removes. A maximum of 0 also removes the targets."""

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        super().apply(spec, given, context)
        if self.flag == "autoscale-expr" and given.get(self.flag) == "":
            spec.autoscale.ClearField("target")
        is_off = self.flag == "autoscale-max" and not self.value(spec)
        if self.flag in given and (is_off or not spec.autoscale.ByteSize()):
            spec.ClearField("autoscale")


def check_autoscale(spec: ServiceSpec) -> None:
    """Raises InvalidArgument if the service cannot autoscale with its settings."""
    if not spec.autoscale.ByteSize():
        return
    field, highest, lowest = "autoscale.max_replicas", spec.autoscale.max_replicas, spec.mode.replicated.replicas
    if mode_name(spec) != "replicated":
        raise refuse(field, f"only replicated services can autoscale, and this one is {mode_name(spec)}")
    if partner := partner_of(spec.task):
        raise refuse(field, f"a sidecar follows its partner; let {partner} autoscale")
    if not highest:
        raise refuse(field, "autoscaling needs a maximum of replicas; set it with --autoscale-max")
    if highest < lowest:
        raise refuse(
            field, f"the {lowest} replicas are the minimum of autoscaling, and exceed its maximum of {highest}"
        )
    if spec.autoscale.expr and not spec.autoscale.target:
        raise refuse(
            "autoscale.expr",
            "the expression needs a target for each task; set --autoscale-target, or target in x-autoscale",
        )
    if spec.autoscale.target and not spec.autoscale.expr:
        raise refuse("autoscale.target", "the target needs an expression; set --autoscale-expr, or expr in x-autoscale")
    if not (spec.autoscale.nano_cpus or spec.autoscale.requests or spec.autoscale.expr):
        raise refuse(
            field,
            "autoscaling needs a target; set --autoscale-cpu, --autoscale-requests or --autoscale-expr, "
            "or cpus, requests or expr in x-autoscale",
        )


AUTOSCALE = Section("Autoscaling", (
    _Option("autoscale-max", "autoscale.max_replicas", Count(MAX_REPLICAS),
        "Scale by load, from --replicas up to this number (0: off)", title="Max replicas"),
    _Option("autoscale-cpu", "autoscale.nano_cpus", Cpus(), "CPUs that a task should use on average",
        title="CPUs per task"),
    _Option("autoscale-requests", "autoscale.requests", Count(MAX_REQUESTS),
        "Requests a second that a task should get from the proxies", title="Requests per task"),
    _Option("autoscale-expr", "autoscale.expr", _Expression("PROMQL"),
        "Expression that yields a total to scale by, such as max(queue_length)", title="Expression"),
    _Option("autoscale-target", "autoscale.target", _Amount("NUMBER"),
        "How much of that total one task should handle", title="Target per task"),
))  # fmt: skip
