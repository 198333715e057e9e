"""Finds the stages and images that a target needs.

A stage may only use earlier stages, as in Docker. So there are no cycles, and one pass from the target upwards finds all.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.expansion import Expander
from swarm.builds.dockerfile.instruction import Instruction, Location, located
from swarm.builds.dockerfile.limits import MAX_INSTRUCTIONS
from swarm.builds.dockerfile.parsing import Dockerfile, parse_trigger
from swarm.specs.images.references import parse_image_reference, split_reference
from swarm.text.escaping import quoted

from agent.images.build.dockerfile import platforms
from agent.images.build.dockerfile.mounts import mount_sources
from agent.images.build.graph import BaseImage, Scratch, Tree

Source = Tree | int  # a number is the position of a stage

# The keys of a base image's `config` that a build inherits.
_INHERITED: Mapping[str, type] = {
    **dict.fromkeys(("User", "WorkingDir", "StopSignal"), str),
    **dict.fromkeys(("Env", "Entrypoint", "Cmd", "OnBuild", "Shell"), list),
    **dict.fromkeys(("ExposedPorts", "Volumes", "Labels", "Healthcheck"), dict),
    "ArgsEscaped": bool,
}


@dataclass(frozen=True)
class NeededStage:
    base: Source
    platform: str
    instructions: tuple[Instruction, ...]  # the triggers of its base come first
    sources: Mapping[str, Source]  # by the `from` of its instructions


@dataclass
class Search:
    dockerfile: Dockerfile
    expand: Expander  # with the global arguments
    contexts: Mapping[str, Tree]
    images: Mapping[BaseImage, Mapping[str, Any]]
    platform: str
    build_platform: str
    missing: dict[BaseImage, Location] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.contexts = {_short_name(name): tree for name, tree in self.contexts.items() if name}
        self._positions: dict[str, list[int]] = {}
        for position, stage in enumerate(self.dockerfile.stages):
            self._positions.setdefault(stage.name, []).append(position)
        self._triggers = 0

    def needed(self, target: str) -> dict[int, NeededStage]:
        """The stages by position, in the file's order. The last is the target. Incomplete while images are `missing`."""
        if target and target.lower() not in self._positions:
            names = ", ".join(name[:80] for name in list(self._positions)[:20] if name)
            hint = f"it has {names}" if names else "name one with FROM IMAGE AS NAME"
            raise InvalidArgument(f"{self.dockerfile.file} has no stage {quoted(target)}; {hint}")
        last = self._positions[target.lower()][-1] if target else len(self.dockerfile.stages) - 1
        wanted, stages = {last}, {}
        for position in range(last, -1, -1):
            if position in wanted:
                stages[position] = stage = self._stage(position)
                wanted.update(source for source in (stage.base, *stage.sources.values()) if isinstance(source, int))
        return dict(reversed(stages.items()))

    def _stage(self, position: int) -> NeededStage:
        stage = self.dockerfile.stages[position]
        location = stage.start.location
        with located(location):
            platform = self.platform
            if written := stage.start.flag("platform"):
                platform = platforms.normalize(self.expand.word(written), self.build_platform)
            if stage.name in self.contexts:
                return NeededStage(self._outside(stage.name, platform, location), platform, (), {})
            base = self._base(position, platform)
            triggers = self._triggers_of(base)
        instructions = (*(parse_trigger(trigger, location) for trigger in triggers), *stage.instructions)
        sources = {}
        for instruction in instructions:
            with located(instruction.location):
                for name in filter(None, [instruction.flag("from"), *mount_sources(instruction)]):
                    sources[name] = self._source(name, position, instruction.location)
        return NeededStage(base, platform, instructions, sources)

    def _base(self, position: int, platform: str) -> Source:
        start = self.dockerfile.stages[position].start
        name = self.expand.word(start.arguments[0])
        if not name:
            raise InvalidArgument(
                f"the image {quoted(start.arguments[0])} is empty; declare its ARG before the first FROM, and give it a value"
            )
        earlier = [other for other in self._positions.get(name.lower(), ()) if other < position]
        return earlier[-1] if earlier else self._outside(name, platform, start.location)

    def _triggers_of(self, base: Source) -> list[str]:
        triggers: list[str] = []
        if isinstance(base, int) and (stage := self.dockerfile.stages[base]).name not in self.contexts:
            triggers = [each.arguments[0] for each in stage.instructions if each.name == "ONBUILD"]
        elif isinstance(base, BaseImage) and base in self.images:
            triggers = inherited_config(base, self.images[base]).get("OnBuild", [])
        self.expand.budget.spend(32 * sum(map(len, triggers)))  # each use parses them again
        self._triggers += len(triggers)
        if self._triggers > MAX_INSTRUCTIONS:
            raise InvalidArgument(f"the build has more than the limit of {MAX_INSTRUCTIONS:,} ONBUILD triggers")
        return triggers

    def _source(self, name: str, user: int, location: Location) -> Source:
        if "$" in name:
            raise InvalidArgument(
                f"from={quoted(name)} cannot use variables; add a stage such as FROM $IMAGE AS source, and name that"
            )
        if re.fullmatch("[0-9]{1,9}", name):
            position = int(name)
        elif name.lower() in self._positions:
            position = self._positions[name.lower()][-1]
        else:
            return self._outside(name, self.platform, location)
        if position >= user:
            raise InvalidArgument(f"the stage {quoted(name)} must be defined before the stage that uses it")
        return position

    def _outside(self, name: str, platform: str, location: Location) -> Tree:
        """A named context or an image."""
        if name == "scratch":
            return Scratch()
        tree = self.contexts.get(_short_name(name)) or BaseImage(name, platform)
        if not isinstance(tree, BaseImage):
            return tree
        if not re.fullmatch("[0-9a-f]{64}", tree.reference):
            parse_image_reference(tree.reference[:1000])
        image = replace(tree, platform=platform)
        if image not in self.images:
            self.missing[image] = location
        return image


def inherited_config(image: BaseImage, document: Mapping[str, Any]) -> dict[str, Any]:
    """The part of an image's configuration that a stage starts with. Raises InvalidArgument if it is malformed."""
    config = document.get("config") or {}
    if isinstance(config, Mapping):
        kept = {key: config[key] for key in _INHERITED if config.get(key)}
        words = (word for value in kept.values() if isinstance(value, list) for word in value)
        if all(isinstance(kept[key], _INHERITED[key]) for key in kept) and all(isinstance(word, str) for word in words):
            return kept
    raise InvalidArgument(f"the image {image.reference} has a malformed configuration; use another one")


def _short_name(name: str) -> str:
    return str(split_reference(name).normalized().shortened()).removesuffix(":latest")
