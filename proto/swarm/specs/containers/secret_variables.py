"""Variables whose values are secrets: `NAME=secret://SECRET`.

The entry stays in `env` as the user wrote it. `secret_variables` adds a reference, which the managers resolve to a version
like that of a file. Only entries with a reference get a secret, so a value that an earlier release stored stays plain text.
"""

from collections.abc import Collection

from swarm.v1.types_pb2 import ContainerSpec, FileReference

SCHEME = "secret://"


def secret_named(value: str) -> str | None:
    """The secret that a value stands for. None for other values, and for URLs with a path, which programs resolve."""
    name = value.removeprefix(SCHEME)
    return name if name != value and "/" not in name else None


def bind_secrets(container: ContainerSpec, entries: Collection[str] = ()) -> None:
    """Lets these entries of `env` refer to the newest versions of their secrets. Drops the references of removed entries."""
    known = {(each.target, each.name): each for each in container.secret_variables}
    references = []
    for variable, value in dict(entry.partition("=")[::2] for entry in container.env).items():
        if (name := secret_named(value)) is None:
            continue
        if f"{variable}={value}" in entries:
            references.append(FileReference(name=name, target=variable))
        elif (variable, name) in known:
            references.append(known[variable, name])
    if references != list(container.secret_variables):
        del container.secret_variables[:]
        container.secret_variables.extend(references)


def secrets_of(*containers: ContainerSpec) -> tuple[FileReference, ...]:
    """The references to all secrets that the containers get, as files or as variables."""
    return tuple(used for each in containers for used in (*each.secrets, *each.secret_variables))
