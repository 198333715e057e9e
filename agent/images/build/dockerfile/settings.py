"""The instructions that change the image's configuration. Each returns its line of the history, as BuildKit writes it."""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import Instruction
from swarm.specs.syntax import quantities
from swarm.text.escaping import quoted
from swarm.text.signals import parse_signal

from agent.images.build.dockerfile.state import State, absolute

_PORTS = re.compile(r"(?:.*:)?([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp)?)?", re.IGNORECASE)
_DURATIONS = {
    "interval": "Interval",
    "timeout": "Timeout",
    "start-period": "StartPeriod",
    "start-interval": "StartInterval",
}


def _pairs(state: State, instruction: Instruction) -> dict[str, str]:
    """The names and values of an instruction. All values are expanded before the first one is set."""
    pairs = (argument.partition("=") for argument in instruction.arguments)
    expanded = {state.expand.word(name): state.expand.word(value) for name, _, value in pairs}
    if "" in expanded:
        raise InvalidArgument(f"a name in {instruction.name} is empty")
    return expanded


def _assignments(pairs: Mapping[str, str]) -> list[str]:
    return [f"{name}={value}" for name, value in pairs.items()]


def _listed(words: Iterable[str]) -> str:
    return f"[{' '.join(words)}]"


def _command(state: State, instruction: Instruction) -> list[str]:
    return list(instruction.arguments) if instruction.is_json else state.in_shell("".join(instruction.arguments))


def _shown(command: list[str]) -> str:
    return _listed(json.dumps(word, ensure_ascii=False) for word in command)


def _env(state: State, instruction: Instruction) -> str:
    pairs = _pairs(state, instruction)
    state.variables.update(pairs)
    state.config["Env"] = _assignments(state.environment | pairs)
    return " ".join(["ENV", *_assignments(pairs)])


def _label(state: State, instruction: Instruction) -> str:
    pairs = _pairs(state, instruction)
    state.extend("Labels", pairs)
    return " ".join(["LABEL", *_assignments(pairs)])


def _cmd(state: State, instruction: Instruction) -> str:
    state.config.update(Cmd=_command(state, instruction), ArgsEscaped=True)
    state.has_command = True
    return f"CMD {_shown(state.config['Cmd'])}"


def _entrypoint(state: State, instruction: Instruction) -> str:
    state.config["Entrypoint"] = _command(state, instruction)
    if not state.has_command:
        state.config.pop("Cmd", None)  # the base's arguments were meant for another program
    return f"ENTRYPOINT {_shown(state.config['Entrypoint'])}"


def _expose(state: State, instruction: Instruction) -> str:
    ports: list[str] = []
    for word in (word for argument in sorted(instruction.arguments) for word in state.expand.word(argument).split()):
        found = _PORTS.fullmatch(word)
        first, last = (int(found[1]), int(found[2] or found[1])) if found else (1, 0)
        if not found or not first <= last <= 65535:
            raise InvalidArgument(f"{quoted(word)} is not a port; write it as 80, 53/udp or 8000-8010, up to 65535")
        state.budget.spend(0, items=4 * (last - first + 1))
        ports += (f"{port}/{(found[3] or 'tcp').lower()}" for port in range(first, last + 1))
    state.extend("ExposedPorts", {port: {} for port in ports})
    return f"EXPOSE {_listed(ports)}"


def _healthcheck(state: State, instruction: Instruction) -> str:
    numbers = {}
    for flag, key in _DURATIONS.items():
        numbers[key] = quantities.duration(instruction.flag(flag) or "0", f"--{flag}").ToNanoseconds()
        if 0 < numbers[key] < 1_000_000:
            raise InvalidArgument(f"--{flag} must be at least 1ms")
    numbers["Retries"] = quantities.count(instruction.flag("retries") or "0", "--retries", 2**31 - 1)
    check: dict[str, Any] = {"Test": list(instruction.arguments)}
    state.config["Healthcheck"] = check | {key: number for key, number in numbers.items() if number}
    durations = " ".join(f"{key}:{instruction.flag(flag) or '0s'}" for flag, key in _DURATIONS.items())
    return f"HEALTHCHECK {{Test:{_listed(instruction.arguments)} {durations} Retries:{numbers['Retries']}}}"


def _maintainer(state: State, instruction: Instruction) -> str:
    state.author = instruction.arguments[0]
    return f"MAINTAINER {state.author}"


def _onbuild(state: State, instruction: Instruction) -> str:
    state.config["OnBuild"] = [*(state.config.get("OnBuild") or ()), instruction.arguments[0]]
    return ""


def _shell(state: State, instruction: Instruction) -> str:
    state.config["Shell"] = list(instruction.arguments)
    return f"SHELL {_listed(instruction.arguments)}"


def _stopsignal(state: State, instruction: Instruction) -> str:
    state.config["StopSignal"] = signal = state.expand.word(instruction.arguments[0])
    parse_signal(signal[:80])
    return f"STOPSIGNAL {signal}"


def _user(state: State, instruction: Instruction) -> str:
    state.config["User"] = state.expand.word(instruction.arguments[0])
    return f"USER {state.config['User']}"


def _volume(state: State, instruction: Instruction) -> str:
    paths = [state.expand.word(argument.strip()) for argument in instruction.arguments]
    if "" in paths:
        raise InvalidArgument("a path of VOLUME is empty")
    state.extend("Volumes", {path: {} for path in paths})
    return f"VOLUME {_listed(paths)}"


def _workdir(state: State, instruction: Instruction) -> str:
    written = state.expand.word(instruction.arguments[0])
    path = written if written.startswith("/") else absolute(state.directory, written)  # as in Docker
    state.config["WorkingDir"] = path
    state.budget.spend(len(path))
    return f"WORKDIR {path}"


SETTINGS: Mapping[str, Callable[[State, Instruction], str]] = {
    "CMD": _cmd,
    "ENTRYPOINT": _entrypoint,
    "ENV": _env,
    "EXPOSE": _expose,
    "HEALTHCHECK": _healthcheck,
    "LABEL": _label,
    "MAINTAINER": _maintainer,
    "ONBUILD": _onbuild,
    "SHELL": _shell,
    "STOPSIGNAL": _stopsignal,
    "USER": _user,
    "VOLUME": _volume,
    "WORKDIR": _workdir,
}
