"""The commands of `docker exec` in Docker's JSON. Pure."""

from swarm.basics.errors import InvalidArgument
from swarm.v1 import inside_pb2 as inside

from orchestrator.docker.parts import Json, parsing, refuse_unknown

_KNOWN = {
    "container",  # docker-py repeats the name that is in the path
    "attachstdin",
    "attachstdout",
    "attachstderr",
    "detachkeys",
    "privileged",
    "tty",
    "env",
    "cmd",
    "user",
    "workingdir",
    "consolesize",
    "detach",
}


def read_exec(body: Json) -> inside.Opening:
    """Reads Docker's document for a command in a container. Raises InvalidArgument."""
    with parsing("the command"):
        refuse_unknown(body, _KNOWN)
        opening = inside.Opening(
            stdin=bool(body.get("AttachStdin")),
            exec=inside.ExecCommand(
                arguments=body.get("Cmd") or (),
                environment=body.get("Env") or (),
                directory=body.get("WorkingDir") or "",
                user=body.get("User") or "",
                privileged=bool(body.get("Privileged")),
            ),
        )
        if body.get("Tty"):
            opening.terminal.rows, opening.terminal.columns = body.get("ConsoleSize") or (24, 80)
    if not opening.exec.arguments:
        raise InvalidArgument("No exec command specified")
    return opening


def inspected(opening: inside.Opening, *, arguments: bool) -> Json:
    """The fields that follow from the request. `arguments`: whether the client may see them."""
    words = list(opening.exec.arguments)
    return {
        "OpenStdin": opening.stdin,
        "CanRemove": False,
        "DetachKeys": "",
        "Pid": 0,
        "ProcessConfig": {
            "tty": opening.HasField("terminal"),
            "entrypoint": words[0],
            "arguments": words[1:] if arguments else [],
            "privileged": opening.exec.privileged,
            "user": opening.exec.user,
        },
    }
