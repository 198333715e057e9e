"""The parts of `swarmctl image ls` and `image rm` that concern the swarm's own images."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from swarm.basics.errors import NotFound, OutcomeUnknown, Unavailable
from swarm.specs.images.references import is_bare_id, swarm_name
from swarm.v1 import image_catalog_pb2 as catalog

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import ListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.images.publishing import CALL_TIMEOUT, cluster_of, takes_images
from orchestrator.client.calls import listed
from orchestrator.client.session import Session
from orchestrator.wording import words

COLUMNS = ("NAME", "IMAGE ID", "PLATFORMS", "SIZE", "HOLDERS", "SERVICES")


class _Line(NamedTuple):
    name: str
    published: catalog.PublishedImage


def list_published(client: Session, options: ListOptions) -> None:
    """Prints a line for each name, and for each image that lost its name and that revisions still use."""
    cluster = cluster_of(client.control())
    images = [each for page in listed(client.control(), lambda stub: stub.ListPublishedImages) for each in page.images]
    lines = sorted((_Line(name, each) for each in images for name in _names(each)), key=lambda line: line.name)
    if options.quiet or options.format == "full":
        lines = list({line.published.image.id: line for line in lines}.values())
    output.print_list(
        options,
        COLUMNS,
        lines,
        row=lambda line: _row(line, options.no_trunc),
        identity=lambda line: words.short_id(line.published.image.id, options.no_trunc),
        document=lambda line: _document(line.published),
    )
    if options.is_table and takes_images(cluster) and any(each.image.names for each in images):
        output.note("These names hide images of the same name on Docker Hub; `swarmctl image rm NAME` removes one.")


def _names(published: catalog.PublishedImage) -> Iterator[str]:
    yield from (each.name for each in published.image.names)
    if published.used_as and not published.image.names:
        yield f"{published.used_as.rpartition(':')[0]}:<none>"


def _row(line: _Line, whole: bool) -> list[str | Cell]:
    published, variants = line.published, line.published.image.variants
    holders = sorted({name for variant in published.variants for name in variant.holders})
    holders += sorted({f"{name} (down)" for variant in published.variants for name in variant.down_holders})
    return [
        Cell(line.name, "bold"),
        words.short_id(published.image.id, whole),
        ",".join(variant.platform.architecture for variant in variants),
        words.size(max(variant.size_bytes for variant in variants)),
        ",".join(holders) or "none",
        ",".join([*published.services, *(f"({name})" for name in published.rollback_services)]),
    ]


def _document(published: catalog.PublishedImage) -> dict[str, Any]:
    image = published.image
    return {
        "id": image.id,
        "names": [each.name for each in image.names],
        "variants": [
            {key: value for key, value in as_json(variant).items() if key != "holders"}
            | {"holders": list(live.holders)}
            for variant, live in zip(image.variants, published.variants, strict=True)
        ],
        "services": list(published.services),
        "rollback_services": list(published.rollback_services),
    }


def unpublish(client: Session, reference: str, *, force: bool) -> str:
    """Removes a name from the swarm. Returns the image's digest, or "" if the swarm has no such name. Raises InUse."""
    if not client.has_managers or is_bare_id(reference) or "@" in reference or not swarm_name(reference):
        return ""
    managers = client.control()
    request = catalog.UnpublishImageRequest(name=reference, force=force)
    try:
        response = managers.call(lambda stub: stub.UnpublishImage, request, timeout=CALL_TIMEOUT)
    except NotFound:
        return ""
    except (Unavailable, OutcomeUnknown) as error:  # a full disk may be the reason, so the host's image must still go
        output.note(f"Warning: if the swarm has an image {reference}, it may stay: {error}")
        return ""
    for warning in response.warnings:
        output.note(f"Warning: {warning}")
    return response.digest
