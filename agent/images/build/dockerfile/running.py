"""Plans a RUN."""

import shlex
from typing import Literal

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import Instruction
from swarm.host.http_proxy import proxy_variables
from swarm.text.escaping import quoted

from agent.images.build.dockerfile.mounts import plan_mounts
from agent.images.build.dockerfile.state import Scope, State
from agent.images.build.graph import DEFAULT_HOSTNAME, BindMount, Mount, Run, Text

_NETWORKS: tuple[Literal["default", "none", "host"], ...] = ("default", "none", "host")
_SCRIPTS = "/dev/pipes"  # as in Docker
_MAX_ARGUMENT_BYTES = 128 * 1024 - 1  # Linux's MAX_ARG_STRLEN


def plan_run(state: State, instruction: Instruction, scope: Scope) -> tuple[Run, str]:
    """The operation, and its line of the history."""
    if instruction.flag("security", "sandbox") != "sandbox":
        raise InvalidArgument("RUN supports only --security=sandbox, because steps have the restrictions of tasks")
    if "device" in instruction.flags:
        raise InvalidArgument("RUN --device is not supported, because steps have the restrictions of tasks")
    network = next((name for name in _NETWORKS if name == instruction.flag("network", "default")), None)
    if network is None:
        raise InvalidArgument(
            f"--network must be one of {', '.join(_NETWORKS)}, not {quoted(instruction.flag('network'))}"
        )
    arguments, scripts = _command(state, instruction)
    environment = tuple(f"{name}={value}" for name, value in state.variables.items())
    declared = [f"{name}={state.variables.get(name, '')}" for name in state.arguments]
    state.budget.spend(sum(map(len, [*environment, *declared])), len(environment) + len(declared))
    run = Run(
        arguments=tuple(arguments),
        environment=environment,
        directory=state.directory,
        user=state.config.get("User", ""),
        platform=state.platform,
        mounts=(*scripts, *plan_mounts(state, instruction, scope)),
        network=network,
        proxies=tuple(map("=".join, proxy_variables(scope.build_args).items())),  # they need no ARG
        hostname=scope.build_args.get("BUILDKIT_SANDBOX_HOSTNAME") or DEFAULT_HOSTNAME,
    )
    return run, " ".join(["RUN", *([f"|{len(declared)}", *declared] if declared else []), *arguments])


def _command(state: State, instruction: Instruction) -> tuple[list[str], list[Mount]]:
    """The arguments, and the mount of a script that must be a file."""
    if instruction.is_json:
        return list(instruction.arguments), []
    line, documents = instruction.arguments[0], instruction.documents
    script = instruction.with_documents(line)
    if documents and line == documents[0].opening:
        script = documents[0].content
        if script.startswith("#!"):
            file = Text(file_name(documents[0].name), script.encode(), 0o755)
            return state.in_shell(shlex.quote(f"{_SCRIPTS}/{file.name}")), [BindMount(_SCRIPTS, file)]
    if len(script.encode()) > _MAX_ARGUMENT_BYTES:
        return state.in_shell(f". {_SCRIPTS}/script"), [BindMount(_SCRIPTS, Text("script", script.encode()))]
    return state.in_shell(script), []


def file_name(name: str) -> str:
    """The name of a here-document that becomes a file."""
    if name in ("", ".", "..") or "/" in name or len(name.encode()) > 255:
        raise InvalidArgument(f"the here-document becomes a file, which cannot be named {quoted(name)}; use EOF")
    return name
