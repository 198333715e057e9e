"""Plans a build: applies the instructions of each needed stage, and returns the graph and the image's configuration."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.expansion import Expander
from swarm.builds.dockerfile.instruction import Instruction, Location, located
from swarm.builds.dockerfile.limits import MAX_STEPS, Budget
from swarm.builds.dockerfile.parsing import Dockerfile, check_frontend
from swarm.builds.urls import without_credentials
from swarm.text.escaping import quoted

from agent.images.build.dockerfile import platforms
from agent.images.build.dockerfile.checks import Finding, instruction_findings, run_checks
from agent.images.build.dockerfile.copying import plan_copy
from agent.images.build.dockerfile.running import plan_run
from agent.images.build.dockerfile.settings import SETTINGS
from agent.images.build.dockerfile.stages import NeededStage, Search, Source, inherited_config
from agent.images.build.dockerfile.state import Scope, State
from agent.images.build.graph import (
    MAIN_CONTEXT,
    BaseImage,
    Context,
    Download,
    Git,
    HistoryEntry,
    MakeDirectory,
    Operation,
    Plan,
    Scratch,
    Step,
    Text,
    Tree,
)

_DEFAULT_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_STEPS = ("RUN", "COPY", "ADD", "WORKDIR")
_MAX_TITLE_LENGTH = 2_000


@dataclass(frozen=True, kw_only=True)
class PlanOptions:
    build_platform: str  # the node's
    platform: str = ""  # empty: the user asked for none
    build_args: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    target: str = ""
    contexts: Mapping[str, Tree] = field(default_factory=dict)  # by name, also MAIN_CONTEXT


@dataclass(frozen=True)
class MissingImages:
    """The caller resolves these and plans again. Their ONBUILD triggers may then need further images."""

    locations: Mapping[BaseImage, Location]

    @property
    def images(self) -> tuple[BaseImage, ...]:
        return tuple(self.locations)


def plan(
    dockerfile: Dockerfile, options: PlanOptions, images: Mapping[BaseImage, Mapping[str, Any]]
) -> Plan | MissingImages:
    """Plans the build of a Dockerfile, or names the base images that it needs first.

    `images` has the configuration documents of the base images that are known so far. Raises InvalidArgument."""
    _check_build_args(options.build_args)
    build_platform = platforms.normalize(options.build_platform, "")
    platform = platforms.normalize(options.platform or build_platform, build_platform)
    variables = platforms.arguments("BUILD", build_platform) | platforms.arguments("TARGET", platform)
    variables["TARGETSTAGE"] = options.target or dockerfile.stages[-1].name or "default"
    variables = {name: options.build_args.get(name, value) for name, value in variables.items()}
    expand = Expander(variables, dockerfile.escape, Budget())
    for instruction in dockerfile.arguments:
        with located(instruction.location):
            _declare(instruction, variables, expand, options.build_args, {})

    search = Search(dockerfile, expand, options.contexts, images, platform, build_platform)
    needed = search.needed(options.target)
    if search.missing:
        return MissingImages(dict(reversed(search.missing.items())))
    planner = _Planner(dockerfile, options, images, expand)
    result = [planner.add_stage(position, stage) for position, stage in needed.items()][-1]
    result.extend("Labels", options.labels)
    return Plan(
        result=result.tree,
        platform=platform if options.platform else result.platform,
        config={key: value for key, value in result.config.items() if value},
        history=tuple(result.history),
        author=result.author,
        warnings=(*planner.warnings, *run_checks(dockerfile, options.build_args, planner.findings)),
        epoch=_epoch(options.build_args.get("SOURCE_DATE_EPOCH", variables.get("SOURCE_DATE_EPOCH", ""))),
    )


def _check_build_args(build_args: Mapping[str, str]) -> None:
    for name, value in build_args.items():
        if not name or "=" in name or "\0" in name + value:
            raise InvalidArgument(f"{quoted(name)} cannot be a build argument; give it as NAME=VALUE")
    if (frontend := build_args.get("BUILDKIT_SYNTAX", "")) not in ("", "dockerfile.v0"):
        with located("BUILDKIT_SYNTAX"):
            check_frontend(frontend)


def _epoch(text: str) -> int | None:
    if text and not re.fullmatch("[0-9]{1,11}", text):
        raise InvalidArgument(f"SOURCE_DATE_EPOCH must be a number of seconds since 1970, not {quoted(text)}")
    return int(text) if text else None


def _declare(
    instruction: Instruction,
    variables: dict[str, str],
    expand: Expander,
    build_args: Mapping[str, str],
    outer: Mapping[str, str],
) -> dict[str, str | None]:
    """Applies an ARG to `variables`, and returns what it declares. A name without a default gets its `outer` value."""
    declared: dict[str, str | None] = {}
    for name, equals, default in (argument.partition("=") for argument in instruction.arguments):
        value = build_args.get(name)
        if value is None:
            value = expand.word(default) if equals else outer.get(name)
        if value is not None:
            expand.budget.spend(len(value))
            variables[name] = value
        declared[name] = value
    return declared


class _Planner:
    def __init__(
        self,
        dockerfile: Dockerfile,
        options: PlanOptions,
        images: Mapping[BaseImage, Mapping[str, Any]],
        global_scope: Expander,
    ) -> None:
        self._dockerfile = dockerfile
        self._build_args = options.build_args
        self._images = images
        self._globals = global_scope.variables
        self._budget = global_scope.budget
        self._context = options.contexts.get(MAIN_CONTEXT, Context())
        keeps_git = options.build_args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR", "").lower() in ("1", "t", "true")
        if isinstance(self._context, Git) and keeps_git:
            self._context = replace(self._context, keep_git_directory=True)
        self._states: dict[int, State] = {}
        self._steps = 0
        self.warnings: dict[str, None] = {}
        self.findings: list[Finding] = []

    def add_stage(self, position: int, stage: NeededStage) -> State:
        """The stages that it uses must have been added."""
        written = self._dockerfile.stages[position]
        with located(written.start.location):
            state = self._states[position] = self._start(stage)
        prefix = f"{written.name or f'stage-{position}'} " if written.name or len(self._dockerfile.stages) > 1 else ""
        number = 0 if isinstance(stage.base, int | Scratch) else 1  # Docker counts the FROM of an image
        total = number + sum(instruction.name in _STEPS for instruction in stage.instructions)
        earlier = {"WORKDIR"} if isinstance(stage.base, int) else set()
        for instruction in stage.instructions:
            with located(instruction.location):
                operation, created_by = self._apply(state, instruction, stage)
                step = None
                if operation:
                    number += 1
                    title = f"[{prefix}{number:{len(str(total))}}/{total}] {_title(instruction, state.variables)}"
                    step = self._add_step(state, operation, instruction, title, written.name or str(position))
                if created_by:
                    state.history.append(HistoryEntry(created_by, step))
            self._check(state, instruction, earlier)
            earlier.add(instruction.name)
        return state

    def _check(self, state: State, instruction: Instruction, earlier: set[str]) -> None:
        undefined = sorted(name for name in state.expand.undefined if name not in state.arguments)
        state.expand.undefined.clear()
        if not instruction.is_trigger:
            has_shell = "Shell" in state.config
            self.findings += instruction_findings(instruction, earlier, has_shell=has_shell, undefined=undefined)

    def _start(self, stage: NeededStage) -> State:
        escape = self._dockerfile.escape
        if isinstance(stage.base, int):
            base = self._states[stage.base]
            self._budget.spend(len(base.history), len(base.variables) + len(base.arguments))
            return replace(
                base,
                config={**base.config, "OnBuild": []},
                history=list(base.history),
                variables=dict(base.variables),
                arguments=dict(base.arguments),
                has_command=False,
            )
        config: dict[str, Any] = {"WorkingDir": "/"}
        author = ""
        if isinstance(stage.base, BaseImage):
            document = self._images[stage.base]
            config = {**inherited_config(stage.base, document), "OnBuild": []}
            author = str(document.get("author") or "")
        if not any(entry.startswith("PATH=") for entry in config.get("Env", ())):
            config["Env"] = [*config.get("Env", ()), _DEFAULT_PATH]
        return State(stage.base, stage.platform, config, escape, self._budget, author)

    def _tree(self, source: Source) -> Tree:
        return self._states[source].tree if isinstance(source, int) else source

    def _apply(self, state: State, instruction: Instruction, stage: NeededStage) -> tuple[Operation | None, str]:
        """Returns the operation on files, if the instruction has one, and its line of the history."""
        if instruction.name == "ARG":
            declared = _declare(instruction, state.variables, state.expand, self._build_args, self._globals)
            state.arguments.update(dict.fromkeys(declared))
            words = (name if value is None else f"{name}={value}" for name, value in declared.items())
            return None, " ".join(["ARG", *words])
        if instruction.name in SETTINGS:
            created_by = SETTINGS[instruction.name](state, instruction)
            if instruction.name == "WORKDIR" and state.directory != "/":
                return MakeDirectory(state.directory, state.config.get("User", "")), created_by
            return None, created_by
        scope = Scope(
            self._build_args,
            self._context,
            source=lambda name: self._tree(stage.sources[name]),
            warn=lambda text: self.warnings.setdefault(f"{instruction.location}: {text}"),
        )
        self._budget.spend(len(state.directory) + len(state.config.get("User", "")))
        operation, created_by = (plan_run if instruction.name == "RUN" else plan_copy)(state, instruction, scope)
        return operation, f"{created_by} # buildkit"

    def _add_step(self, state: State, operation: Operation, instruction: Instruction, title: str, stage: str) -> Step:
        self._steps += 1
        if self._steps > MAX_STEPS:
            raise InvalidArgument(f"the build has more than the limit of {MAX_STEPS:,} steps; combine some of them")
        if isinstance(state.tree, Download | Text):
            raise InvalidArgument("a stage cannot start from a single file; use FROM scratch and COPY --from")
        state.tree = step = Step(state.tree, operation, instruction.location, title, stage)
        return step


def _title(instruction: Instruction, variables: Mapping[str, str]) -> str:
    """The instruction with the values of its variables, as Docker's progress shows it."""
    text = instruction.name + instruction.text[len(instruction.name) : _MAX_TITLE_LENGTH]
    text = re.sub(
        r"\\.|\$(\w+)|\$\{(\w+)\}",
        lambda found: variables.get(found[1] or found[2], found[0])[:_MAX_TITLE_LENGTH],
        text,
    )
    if (
        instruction.name == "RUN"
        and instruction.documents
        and instruction.arguments[0] == instruction.documents[0].opening
    ):
        first, more, _ = instruction.documents[0].content.strip().partition("\n")
        text += f" ({first}{'...' if more else ''})"
    return ("ONBUILD " if instruction.is_trigger else "") + without_credentials(text)[:_MAX_TITLE_LENGTH]
