"""The value that a secret gives a variable. Managers refuse with this rule what nodes could not pass to a process."""

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import in_field
from swarm.specs.templates import check_word
from swarm.v1.types_pb2 import FileReference


def variable_value(variable: FileReference, content: bytes) -> str:
    """Drops line breaks at the end, as `$(cat FILE)` does. Raises InvalidArgument, which shows none of the content."""
    with in_field(f'secret "{variable.name}" cannot be the variable {variable.target}'):
        try:
            value = content.decode().rstrip("\r\n")
        except UnicodeDecodeError:
            raise InvalidArgument("it is not UTF-8 text; use a file instead") from None
        check_word("the variable", f"{variable.target}={value}")
    return value
