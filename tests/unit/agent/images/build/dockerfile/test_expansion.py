"""Variables and quotes."""

import random
import subprocess

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.expansion import Expander
from swarm.builds.dockerfile.limits import Budget

VARIABLES = {"V": "v1.2.3", "EMPTY": "", "P": "a/b/é", "QUOTED": "'$V'"}


def expander() -> Expander:
    return Expander(VARIABLES, "\\", Budget())


@pytest.mark.parametrize(
    ("text", "expanded"),
    [
        ("$V-${V}_$UNSET.$", "v1.2.3-v1.2.3_.$"),
        ("$QUOTED", "'$V'"),
        ("'$V' \"$V 'x'\" \\$V \\a", "$V v1.2.3 'x' $V a"),
        ('"\\a\\"\\$\\\\"', '\\a"$\\'),
        ("${EMPTY:-d} ${EMPTY-d} ${UNSET-d} ${V:-d}", "d  d v1.2.3"),
        ("${EMPTY:+d} ${EMPTY+d} ${UNSET+d} ${V:+d}", " d  d"),
        ("${V:?} ${EMPTY?}", "v1.2.3 "),
        ('${UNSET:-${EMPTY:-"a}$V"}}', "a}v1.2.3"),
        ("${V#v} ${V#*.} ${V##*.} ${V#x}", "1.2.3 2.3 3 v1.2.3"),
        ("${V%.*} ${V%%.*} ${V%?} ${P%/*}", "v1.2 v1 v1.2. a/b"),
        ("${V/./-} ${V//./} ${V/1*/x} ${V//*/x} ${P//\\//$V}", "v1-2.3 v123 vx x av1.2.3bv1.2.3é"),
        ("${V#\\*} ${V#[v]}", "v1.2.3 v1.2.3"),
    ],
)
def test_a_word_is_expanded(text: str, expanded: str) -> None:
    assert expander().word(text) == expanded


def test_a_here_document_keeps_its_quotes() -> None:
    assert expander().document("'$V' \"\\$V\" it's\n") == "'v1.2.3' \"$V\" it's\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("${UNSET?}", "the variable UNSET is not set"),
        ("${EMPTY:?give it}", "the variable EMPTY is empty: 'give it'"),
        ("${V", "a closing } is missing"),
        ("${V:-a", "a closing } is missing"),
        ("${V/a}", "a closing / is missing"),
        ("it's", "a closing ' is missing"),
        ('"a', 'a closing " is missing'),
        ("${}", "not a valid substitution"),
        ("${V:0:2}", "not a valid substitution"),
        ("${V^^}", "not a valid substitution"),
    ],
)
def test_a_bad_word_is_refused(text: str, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        expander().word(text)


@pytest.mark.parametrize("seed", range(5))
def test_substitutions_equal_those_of_bash(seed: int) -> None:
    rng = random.Random(seed)
    variables = {name: "".join(rng.choices("ab.", k=rng.randint(1, 8))) for name in "ABC"}
    words = []
    for _ in range(300):
        operator = rng.choice([":-", "-", ":+", "+", "#", "##", "%", "%%", "/", "//"])
        pattern = "".join(rng.choices("ab.*?", k=rng.randint(1, 4)))
        name = rng.choice("ABC" if "/" in operator else "ABCD")
        words.append(f'"${{{name}{operator}{pattern}{"/x${A}" if "/" in operator else ""}}}"')
    script = "printf '%s\\n' " + " ".join(words)
    printed = subprocess.run(["/bin/bash", "-c", script], env=variables, capture_output=True, text=True, check=True)
    ours = [Expander(variables, "\\", Budget()).word(word) for word in words]
    assert dict(zip(words, ours, strict=True)) == dict(zip(words, printed.stdout.splitlines(), strict=True))
