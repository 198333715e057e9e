"""Reads WWW-Authenticate headers as registries really send them."""

import random

import pytest

from agent.images.registry.challenges import Challenge, parse_challenges

NAMES = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789!#$%&'*+-.^_`|~"


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ([], []),
        (["", " , "], []),
        (
            ['Bearer realm="https://auth.io/token",service="reg.io",scope="repository:a/b:pull,push"'],
            [("bearer", {"realm": "https://auth.io/token", "service": "reg.io", "scope": "repository:a/b:pull,push"})],
        ),
        (
            ['Bearer realm="https://a/t", service=reg, Basic realm="one, two"'],
            [("bearer", {"realm": "https://a/t", "service": "reg"}), ("basic", {"realm": "one, two"})],
        ),
        (['BASIC Realm = "a \\"b\\" \\\\"', "Bearer"], [("basic", {"realm": 'a "b" \\'}), ("bearer", {})]),
        (["Negotiate oYG2MIG=, Basic realm=x"], [("negotiate", {}), ("basic", {"realm": "x"})]),
        (["Negotiate, NTLM, Basic"], [("negotiate", {}), ("ntlm", {}), ("basic", {})]),
        (['realm="x", Basic realm="y'], [("basic", {})]),
    ],
)
def test_challenges(headers: list[str], expected: list[tuple[str, dict[str, str]]]) -> None:
    assert parse_challenges(headers) == [Challenge(scheme, parameters) for scheme, parameters in expected]


@pytest.mark.parametrize("seed", range(200))
def test_all_challenges_are_found_however_a_server_writes_them(seed: int) -> None:
    rng = random.Random(seed)

    def name() -> str:
        return "".join(rng.choices(NAMES, k=rng.randint(1, 8)))

    def value() -> str:
        return "".join(rng.choices(NAMES + ' ,="\\/:;()', k=rng.randint(0, 12)))

    def written(text: str) -> str:
        if text and set(text) <= set(NAMES) and rng.random() < 0.5:
            return text
        escaped = "".join(f"\\{char}" if char in '"\\' or rng.random() < 0.05 else char for char in text)
        return f'"{escaped}"'

    expected, headers = [], [""]
    for _ in range(rng.randint(0, 5)):
        scheme, parameters = name(), {name().lower(): value() for _ in range(rng.randint(0, 4))}
        expected.append(Challenge(scheme.lower(), parameters))
        equals = rng.choice(("=", "=", " = "))
        pairs = [f"{rng.choice((key, key.upper()))}{equals}{written(text)}" for key, text in parameters.items()]
        text = f"{scheme} {rng.choice((',', ', ', ' ,')).join(pairs)}" if pairs else scheme
        if headers[-1] and rng.random() < 0.5:
            headers[-1] += rng.choice((",", ", ", ",, ")) + text
        else:
            headers.append(text)
    assert parse_challenges(headers) == expected


@pytest.mark.parametrize("seed", range(100))
def test_no_text_confuses_the_parser(seed: int) -> None:
    rng = random.Random(seed)
    text = "".join(rng.choices('Bearer realm="x",\\=; é', k=rng.randint(0, 200)))
    for challenge in parse_challenges([text]):
        assert challenge.scheme
