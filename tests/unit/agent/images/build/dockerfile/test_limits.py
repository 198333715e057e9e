"""Any input gets a plan or a short refusal, in bounded memory."""

import random
import tracemalloc

import pytest
from swarm.basics.errors import InvalidArgument

from tests.support.images.dockerfile_plans import planned, refusal

LARGE = "ENV A=0123456789abcdef\n" + "ENV A=$A$A\n" * 15  # 512 KiB
PAST_A_LIMIT = {
    "file": ("# a comment\n" * 100_000, "limit of 1 MiB"),
    "line": ("RUN " + "x" * 70_000, "Dockerfile:2: the line is longer than the limit of 65,535 bytes"),
    "line of a here-document": ("RUN <<E\n" + "é" * 40_000 + "\nE", "Dockerfile:3: the line is longer"),
    "instructions": ("USER a\n" * 5_000, "limit of 5,000 instructions"),
    "steps": ("RUN a\n" * 1_001, "Dockerfile:1002: the build has more than the limit of 1,000 steps"),
    "triggers": (
        "ONBUILD USER a\n" * 100
        + "".join(f"FROM base AS s{n}\n" for n in range(60))
        + "".join(f"COPY --from=s{n} a b\n" for n in range(59)),
        "limit of 5,000 ONBUILD triggers",
    ),
    "sources": ("COPY " + "a " * 1_002, "limit of 1,000 sources"),
    "doubling": (LARGE + "ENV A=$A$A\n" * 50, "limit of 1,048,576 characters"),
    "replacing": (f"ENV A={'a' * 2_000}\nENV B=${{A//?/$A}}", "limit of 1,048,576 characters"),
    "nesting": ("USER " + "${A:-" * 5_000, "limit of 32 levels"),
    "pattern": ("USER ${A#" + "*a" * 200 + "}", "limit of 256 characters"),
    "labels": (LARGE + "LABEL a=$A\n" * 100, "limit of 32 MiB"),
    "environments": (LARGE + "RUN a\n" * 100, "limit of 32 MiB"),
    "ports": ("EXPOSE " + "1-65535 " * 100, "limit of 32 MiB"),
}
WORDS = [
    *(
        "FROM",
        "RUN",
        "COPY",
        "ADD",
        "ENV",
        "ARG",
        "LABEL",
        "EXPOSE",
        "CMD",
        "ONBUILD",
        "HEALTHCHECK",
        "WORKDIR",
        "VOLUME",
    ),
    *(
        "--mount=",
        "type=cache,",
        "type=secret,",
        "target=",
        "from=",
        "--from=",
        "--chmod=",
        "--platform=",
        "--retries=",
    ),
    *("<<E", "<<-", "\nE\n", "${", "$A", ":-", "##", "//", "}", "*", '["', '"]', "http://", "[", ".git?", "AS"),
    *"\"'\\`=,/#$01aé\n\t\r\u00a0\u2028\u00b2",
    *" " * 8,
]


@pytest.mark.parametrize("name", PAST_A_LIMIT)
@pytest.mark.slow
def test_a_limit_is_named_and_reached_with_little_memory(name: str) -> None:
    text, message = PAST_A_LIMIT[name]
    tracemalloc.start()
    try:
        assert message in refusal(f"FROM a AS base\n{text}")
        assert tracemalloc.get_traced_memory()[1] < 80 << 20
    finally:
        tracemalloc.stop()


def test_long_chains_of_stages_and_brackets_need_no_recursion() -> None:
    text = "FROM a AS s0\n" + "".join(f"FROM s{n} AS s{n + 1}\n" for n in range(3_000)) + "CMD " + "[" * 50_000
    assert planned(text).config["Cmd"][-1] == "[" * 50_000


@pytest.mark.parametrize("seed", range(10))
def test_random_instructions_are_planned_or_refused_with_their_line(seed: int) -> None:
    rng = random.Random(seed)
    accepted = 0
    for _ in range(500):
        text = f"# check=skip=none\nFROM a\n{rng.choice(WORDS[:13])} {''.join(rng.choices(WORDS, k=rng.randrange(12)))}"
        try:
            planned(text)
            accepted += 1
        except InvalidArgument as error:
            assert str(error).startswith("Dockerfile:") and len(str(error)) < 500, text
    assert 50 < accepted < 450
