"""Docker's build checks, under Docker's names. They run if the Dockerfile asks for them with the directive `check`."""

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import Instruction, Location, located
from swarm.builds.dockerfile.parsing import Dockerfile
from swarm.text.escaping import quoted

_MAX_FINDINGS = 100
_SECRET = re.compile(
    r"(?:^|_)(?:apikey|auth|credentials?|key|password|pword|passwd|secret|token)(?:_|$)", re.IGNORECASE
)
_NO_SECRET = re.compile(r"(?:^|_)(?:public|file|version)(?:_|$)", re.IGNORECASE)


class Finding(NamedTuple):
    location: Location
    rule: str
    advice: str


def run_checks(dockerfile: Dockerfile, build_args: Mapping[str, str], found: Iterable[Finding]) -> list[str]:
    """Returns warnings, or with `error=true` raises InvalidArgument. `found` are the findings of the planner."""
    text, where = build_args.get("BUILDKIT_DOCKERFILE_CHECK", ""), "BUILDKIT_DOCKERFILE_CHECK"
    if not text and "check" in dockerfile.directives:
        text, where = dockerfile.directives["check"][0], str(dockerfile.directives["check"][1])
    if not text:
        return []
    with located(where):
        options = _options(text)
    warnings = [f"{where}: the experimental checks are not available"] if "experimental" in options else []
    skipped = _skipped(text)
    skipped_at = {line: _skipped(comment) for line, comment in dockerfile.check_comments.items()}
    findings = (
        f"{finding.location}: {finding.advice} ({finding.rule})"
        for finding in chain(_file_findings(dockerfile), found)
        if not any(
            name in rules
            for name in ("all", finding.rule)
            for rules in (skipped, skipped_at.get(finding.location.line, ()))
        )
    )
    first = list(islice(findings, _MAX_FINDINGS))
    if first and options.get("error") == "true":
        raise InvalidArgument(f"{first[0]}; {where} has error=true, so fix this or add the rule to skip=")
    return [*warnings, *dict.fromkeys(first)]


def _options(text: str) -> dict[str, str]:
    options = {
        key.strip(): value.strip().lower() for key, _, value in (part.partition("=") for part in text.split(";"))
    }
    if options.keys() - {"skip", "error", "experimental"} or options.get("error", "true") not in ("true", "false"):
        raise InvalidArgument(f"{quoted(text)} are not options of checks; write skip=RULE,RULE;error=true")
    return options


def _skipped(text: str) -> set[str]:
    return {rule.strip() for rules in re.findall(r"skip\s*=([^;]*)", text) for rule in rules.split(",")}


def _file_findings(dockerfile: Dockerfile) -> Iterator[Finding]:  # noqa: C901
    instructions = [each for stage in dockerfile.stages for each in (stage.start, *stage.instructions)]
    lower = 2 * sum(_keyword(each).islower() for each in instructions) > len(instructions)
    for each in instructions:
        if _keyword(each) != (wanted := each.name.lower() if lower else each.name):
            yield Finding(each.location, "ConsistentInstructionCasing", f"write {wanted}, like the other instructions")
        if each.location in dockerfile.empty_continuations:
            yield Finding(each.location, "NoEmptyContinuation", "remove the empty line inside the instruction")
        if each.name == "MAINTAINER":
            yield Finding(each.location, "MaintainerDeprecated", "use LABEL org.opencontainers.image.authors=NAME")
    names = {""}
    for stage in dockerfile.stages:
        start = stage.start
        if stage.name and stage.name in names:
            yield Finding(start.location, "DuplicateStageName", "another stage has this name")
        names.add(stage.name)
        if stage.name in ("scratch", "context"):
            yield Finding(start.location, "ReservedStageName", f"the name {stage.name} is reserved")
        if stage.name and stage.name != start.arguments[2]:
            yield Finding(start.location, "StageNameCasing", "write the stage's name in lower case")
        if stage.name and start.arguments[1] != ("as" if _keyword(start).islower() else "AS"):
            yield Finding(start.location, "FromAsCasing", "write FROM and AS in the same case")
        platform = start.flag("platform")
        if platform in ("$TARGETPLATFORM", "${TARGETPLATFORM}"):
            yield Finding(start.location, "RedundantTargetPlatform", "remove --platform, which names the default")
        if platform and "$" not in platform and not any(part in stage.name for part in platform.split("/")[:2]):
            yield Finding(start.location, "FromPlatformFlagConstDisallowed", "give the platform to the build instead")


def _keyword(instruction: Instruction) -> str:
    return instruction.text[: len(instruction.name)]


def instruction_findings(  # noqa: C901
    instruction: Instruction, earlier: set[str], *, has_shell: bool, undefined: Iterable[str]
) -> Iterator[Finding]:
    """The warnings about one instruction. `earlier` are the names of the stage's instructions before this one."""
    name, location, arguments = instruction.name, instruction.location, instruction.arguments
    for variable in undefined:
        yield Finding(location, "UndefinedVar", f"declare the variable {quoted(variable)} with ARG or ENV")
    if name in ("CMD", "ENTRYPOINT", "HEALTHCHECK") and name in earlier:
        yield Finding(location, "MultipleInstructionsDisallowed", f"only the last {name} of a stage counts")
    if name in ("CMD", "ENTRYPOINT") and not instruction.is_json and not has_shell:
        yield Finding(location, "JSONArgsRecommended", "use the JSON form, so that the program receives signals")
    if (
        name in ("ENV", "LABEL")
        and "=" not in instruction.text.split()[1]
        and instruction.text.split()[1][0] not in "'\""
    ):
        yield Finding(location, "LegacyKeyValueFormat", f"write {name} NAME=VALUE")
    if name in ("ARG", "ENV"):
        for argument in arguments:
            variable = argument.partition("=")[0]
            if _SECRET.search(variable) and not _NO_SECRET.search(variable):
                yield Finding(
                    location, "SecretsUsedInArgOrEnv", f"pass {quoted(variable)} with RUN --mount=type=secret"
                )
    if name == "WORKDIR" and name not in earlier and arguments[0][0] not in "/$'\"":
        yield Finding(location, "WorkdirRelativePath", "use an absolute path, because the base's directory can change")
    for port in arguments:
        if name != "EXPOSE" or "$" in port:
            continue
        if port != port.lower():
            yield Finding(location, "ExposeProtoCasing", "write the protocol in lower case")
        if ":" in port:
            yield Finding(location, "ExposeInvalidFormat", "name only the container's port")
