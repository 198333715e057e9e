"""Properties of references to images, on references that a seed draws."""

import random
from contextlib import suppress

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.images.references import ImageReference, parse_image_reference, repository_of, split_reference

DIGEST = f"sha256:{'ab' * 32}"
REGISTRIES = ("", "docker.io", "Index.Docker.io:443", "localhost", "reg:5000", "REG", "a.example:0443", "[::1]:5000")
COMPONENTS = ("library", "web", "a-b", "a__b", "0")
DEFAULTS = ("", "reg:5000", "index.docker.io")
DRAWS = 300


def draw(rng: random.Random) -> ImageReference:
    path = "/".join(rng.choices(COMPONENTS, k=rng.randint(1, 3)))
    tag, digest = rng.choice(("", "latest", "5000", "V1.2-rc_1")), rng.choice(("", DIGEST))
    return ImageReference(rng.choice(REGISTRIES), path, tag, digest)


@pytest.mark.parametrize("seed", range(3))
def test_a_reference_is_read_as_it_was_written(seed: int) -> None:
    rng = random.Random(seed)
    for reference in (draw(rng) for _ in range(DRAWS)):
        assert parse_image_reference(str(reference)) == split_reference(str(reference)) == reference


@pytest.mark.parametrize("seed", range(3))
def test_every_form_of_a_reference_means_the_same_image(seed: int) -> None:
    rng = random.Random(seed)
    for reference, default in ((draw(rng), rng.choice(DEFAULTS)) for _ in range(DRAWS)):
        full, normal = reference.qualified(default), reference.normalized(default)
        for form in (full, normal, full.shortened(default)):
            assert form.normalized(default) == normal
        assert full.qualified("other.example") == full
        assert repository_of(str(reference), default) == normal.name


@pytest.mark.parametrize("seed", range(3))
def test_damaged_text_is_refused_or_kept_whole_and_can_always_be_compared(seed: int) -> None:
    rng = random.Random(seed)
    for text in (str(draw(rng)) for _ in range(DRAWS)):
        start = rng.randint(0, len(text))
        damaged = text[:start] + rng.choice(("", *":/@. Aé\n")) + text[start + rng.choice((0, 1, 99)) :]
        assert "/" in repository_of(damaged)
        with suppress(InvalidArgument):
            assert str(parse_image_reference(damaged)) == damaged
