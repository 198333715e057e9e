"""The directive `check`."""

import pytest

from tests.support.images.dockerfile_plans import planned, refusal


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ("FROM a\nRUN a \\\n\n b", "NoEmptyContinuation"),
        ("FROM a\nRUN a\nrun b", "ConsistentInstructionCasing"),
        ("FROM a\nMAINTAINER me", "MaintainerDeprecated"),
        ("FROM a AS b\nFROM a AS b", "DuplicateStageName"),
        ("FROM a AS context", "ReservedStageName"),
        ("FROM a AS Build", "StageNameCasing"),
        ("FROM a as b", "FromAsCasing"),
        ("FROM --platform=$TARGETPLATFORM a", "RedundantTargetPlatform"),
        ("FROM --platform=linux/arm64 a", "FromPlatformFlagConstDisallowed"),
        ("FROM a\nCOPY $A /", "UndefinedVar"),
        ('FROM a\nCMD ["a"]\nCMD ["b"]', "MultipleInstructionsDisallowed"),
        ("FROM a\nCMD a", "JSONArgsRecommended"),
        ("FROM a\nENV A b", "LegacyKeyValueFormat"),
        ("FROM a\nARG NPM_TOKEN", "SecretsUsedInArgOrEnv"),
        ("FROM a\nWORKDIR app", "WorkdirRelativePath"),
        ("FROM a\nEXPOSE 53/UDP", "ExposeProtoCasing"),
        ("FROM a\nEXPOSE 8080:80", "ExposeInvalidFormat"),
    ],
)
def test_a_finding_is_a_warning_or_an_error_as_the_directive_says(text: str, rule: str) -> None:
    assert planned(text).warnings == ()
    (warning,) = planned(f"# check=error=false\n{text}").warnings
    assert warning.endswith(f"({rule})")
    assert refusal(f"# check=error=true\n{text}").startswith(warning)
    assert planned(f"# check=skip=Other, {rule};error=true\n{text}").warnings == ()
    assert planned(f"# check=error=true\n{text}", build_args={"BUILDKIT_DOCKERFILE_CHECK": "skip=all"}).warnings == ()


def test_a_careful_dockerfile_has_no_findings() -> None:
    text = """# check=error=true
        FROM --platform=$BUILDPLATFORM a AS build
        ARG OPTIONAL PUBLIC_KEY
        WORKDIR /app
        WORKDIR sub
        ENV A="$OPTIONAL ${OTHER:-x} $PATH"
        # check=skip=JSONArgsRecommended
        CMD serve
    """
    assert planned(text).warnings == ()


def test_bad_options_are_refused() -> None:
    assert refusal("# check=errors\nFROM a").startswith("Dockerfile:1: 'errors' are not options of checks")
