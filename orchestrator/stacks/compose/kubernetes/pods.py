"""What the parts of the translation know about the pods of one workload."""

from dataclasses import dataclass, field
from functools import cached_property

from orchestrator.stacks.compose.kubernetes.document import Document, Keys
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import Object, Objects
from orchestrator.stacks.compose.kubernetes.service_variables import ServiceVariables
from orchestrator.stacks.compose.kubernetes.sources import KeySources

PROTOCOLS = {"TCP": "tcp", "UDP": "udp"}


@dataclass(eq=False)
class Pod:
    """The pod of a workload. `service` is the Compose service of its main container, and `key` the name of that."""

    workload: Object
    key: str
    objects: Objects
    sources: KeySources
    document: Document
    service_variables: ServiceVariables
    service: Keys = field(default_factory=dict)

    @cached_property
    def controller(self) -> Field:
        """The spec that has the template."""
        spec = self.workload.spec
        return spec["jobTemplate"]["spec"] if self.workload.kind == "CronJob" else spec

    @cached_property
    def _template(self) -> Field:
        return self.workload.root if self.workload.kind == "Pod" else self.controller["template"]

    @property
    def metadata(self) -> Field:
        return self._template["metadata"]

    @property
    def spec(self) -> Field:
        return self._template["spec"]

    @cached_property
    def labels(self) -> dict[str, str]:
        return self.metadata["labels"].labels()

    @property
    def name(self) -> str:
        """The pod's name, with placeholders for what differs among its tasks."""
        suffixes = {"Pod": "", "StatefulSet": "-{{.Task.Index}}"}
        return self.workload.name + suffixes.get(self.workload.kind, "-{{.Task.ID}}")

    @property
    def is_job(self) -> bool:
        ends = self.workload.kind == "Pod" and self.spec["restartPolicy"].peek() in ("Never", "OnFailure")
        return ends or self.workload.kind in ("Job", "CronJob")

    @property
    def has_replicas(self) -> bool:
        """Whether there are several."""
        return self.controller["replicas"].peek() not in (None, "0", "1")

    @cached_property
    def containers(self) -> list[Field]:
        """The main one, and then the sidecars."""
        chosen = self.metadata["annotations"]["kubectl.kubernetes.io/default-container"].text()
        listed = sorted(self.spec["containers"].entries(), key=lambda each: each["name"].name() != chosen)
        return [*listed, *(each for each in self.spec["initContainers"].entries() if each not in self.steps)]

    @cached_property
    def steps(self) -> list[Field]:
        """The init containers that are no sidecars."""
        return [each for each in self.spec["initContainers"].entries() if each["restartPolicy"].peek() != "Always"]

    def security(self, container: Field, name: str) -> Field:
        """A setting that the container or else the pod has."""
        own, shared = container["securityContext"][name], self.spec["securityContext"][name]
        if all(each["securityContext"][name] for each in (*self.containers, *self.steps)):
            shared.accept()
        return own or shared

    def port(self, reference: Field) -> int:
        """The number of a port that may be given by name. 0 if no container has that name."""
        if reference.text().isdecimal():
            return reference.number()
        ports = (port for each in self.containers for port in each["ports"].entries())
        return next((port["containerPort"].number() for port in ports if port["name"].text() == reference.text()), 0)
