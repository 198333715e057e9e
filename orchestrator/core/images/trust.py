"""Decides from the stored verifications whether an image may start to run. Pure, so it needs no registry.

A *trust rule* says who must have signed the images of a registry or repository. A *verification* is the result of
checking one image's signatures. A rule applies only to the images that a change adds to a service or plugin. Services
may still scale and fail over with the images that they run already.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import split_reference
from swarm.specs.images.registries import PUBLIC_REGISTRY
from swarm.specs.images.trust import enforce, is_signed, rule_for, signers_of
from swarm.v1.plugins_pb2 import Plugin
from swarm.v1.trust_pb2 import TrustRuleSpec, Verification
from swarm.v1.types_pb2 import Service, ServiceRevision, ServiceSpec, TaskSpec

from orchestrator.core.images.catalog import default_registry
from orchestrator.core.store import Change, Create, Snapshot, Update, kinds
from orchestrator.core.store.states import is_live


class ImageUse(NamedTuple):
    """An image that a service or plugin runs."""

    image: str
    digest: str = ""
    in_swarm: bool = False
    service_id: str = ""  # the service whose registry login is used for the verification

    @property
    def is_verifiable(self) -> bool:
        """Whether the image can have signatures: it comes from a registry, and is pinned to a digest."""
        return bool(self.digest) and not self.in_swarm


def has_trust_rules(snapshot: Snapshot) -> bool:
    return len(snapshot.table(kinds.TRUST_RULE)) > 0


def trust_rule_for(snapshot: Snapshot, image: str) -> TrustRuleSpec | None:
    return rule_for((rule.spec for rule in snapshot.table(kinds.TRUST_RULE)), image, default_registry(snapshot))


def verification_id(snapshot: Snapshot, use: ImageUse) -> str:
    """The id of the `VerifiedImage` that stores the verification of this image: REPOSITORY@DIGEST.

    A stored id may lack the `library/` of Docker Hub's official images."""
    image = split_reference(use.image).normalized(default_registry(snapshot))
    if image.registry == PUBLIC_REGISTRY:
        short_id = f"{image.registry}/{image.short_path}@{use.digest}"
        if snapshot.get(kinds.VERIFIED_IMAGE, short_id) is not None:
            return short_id
    return f"{image.name}@{use.digest}"


def find_trust_violations(
    snapshot: Snapshot, uses: Iterable[ImageUse]
) -> Iterator[tuple[ImageUse, TrustRuleSpec, Verification]]:
    """Yields each image that is not known to be signed as its trust rule demands, with that rule and its verification."""
    if not has_trust_rules(snapshot):
        return
    for use in dict.fromkeys(uses):
        if (rule := trust_rule_for(snapshot, use.image)) and not is_signed(
            known := _stored_verification(snapshot, use, rule)
        ):
            yield use, rule, known


def _stored_verification(snapshot: Snapshot, use: ImageUse, rule: TrustRuleSpec) -> Verification:
    if not use.is_verifiable:
        return Verification(result=Verification.RESULT_OWN_IMAGE if use.in_swarm else Verification.RESULT_UNPINNED)
    stored = snapshot.table(kinds.VERIFIED_IMAGE).get(verification_id(snapshot, use))
    if stored is None or (is_signed(stored.verification) and stored.verification.signer not in signers_of(rule)):
        return Verification()
    return stored.verification


def check_trust(snapshot: Snapshot, changes: Iterable[Change]) -> None:
    """Raises PermissionDenied if the changes would start an image that is not signed as an enforced trust rule demands."""
    for use, rule, known in find_trust_violations(snapshot, images_added_by_changes(snapshot, changes)):
        enforce(rule, use.image, known)


def images_of_task(task: TaskSpec, service_id: str) -> list[ImageUse]:
    return [ImageUse(each.image, each.image_digest, each.image_in_swarm, service_id) for each in image_users(task)]


def images_added_to(service: Service | None, task: TaskSpec) -> list[ImageUse]:
    """The images of `task` that the service does not use yet.

    If the task spec changes, an image without a digest is always returned, because its tag may mean another image
    now."""
    service = service or Service()
    if task == service.spec.task:
        return []
    present = images_of_task(service.spec.task, service.id)
    return [use for use in images_of_task(task, service.id) if not use.digest or use not in present]


def images_added_by_specs(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> list[ImageUse]:
    """The images that these specs would add to the stored services with the same names."""
    stored = {each.spec.name: each for each in snapshot.services if not each.removing}
    return [use for spec in specs for use in images_added_to(stored.get(spec.name), spec.task)]


def images_added_by_changes(snapshot: Snapshot, changes: Iterable[Change]) -> Iterator[ImageUse]:
    for change in changes:
        match change:
            case Create(Service() as service) | Update(Service() as service):
                yield from images_added_to(snapshot.services.get(service.id), service.spec.task)
            case Create(ServiceRevision() as revision):  # a canary is not in its service's spec
                yield from images_added_to(snapshot.services.get(revision.service_id), revision.spec.task)
            case Create(Plugin() as plugin) | Update(Plugin() as plugin):
                before = snapshot.get(kinds.PLUGIN, plugin.id) or Plugin()
                if _plugin_image(plugin) != _plugin_image(before) or plugin.spec.enabled > before.spec.enabled:
                    yield _plugin_image(plugin)


def _plugin_image(plugin: Plugin) -> ImageUse:
    return ImageUse(plugin.spec.image, plugin.spec.image_digest)


def images_by_service_and_plugin(snapshot: Snapshot) -> Iterator[tuple[str, str, list[ImageUse]]]:
    """Yields the kind, the name and the images of each service and of each enabled plugin."""
    for service in snapshot.services:
        if not service.removing:
            revisions = {task.revision_id for task in snapshot.tasks.of_service(service.id) if is_live(task)}
            specs = (each.spec for each in snapshot.revisions.of_service(service.id) if each.id in revisions)
            uses = [use for spec in (service.spec, *specs) for use in images_of_task(spec.task, service.id)]
            yield "service", service.spec.name, uses
    for plugin in snapshot.table(kinds.PLUGIN):
        if plugin.spec.enabled:
            yield "plugin", plugin.spec.name, [_plugin_image(plugin)]


def running_and_rollback_images(snapshot: Snapshot) -> Iterator[ImageUse]:
    """The images that run, and then those to which a rollback can return."""
    for _, _, uses in images_by_service_and_plugin(snapshot):
        yield from uses
    for revision in snapshot.revisions:
        yield from images_of_task(revision.spec.task, revision.service_id)
    for release in snapshot.releases:
        for spec in release.contents.services:
            yield from images_of_task(spec.task, (snapshot.services.by_name(spec.name) or Service()).id)
