"""Checks the content of secrets and configs."""

from collections.abc import Callable

from swarm.specs.syntax.checks import refuse
from swarm.specs.templates import SAMPLE, expanded_file, task_budget
from swarm.v1 import types_pb2

MAX_OBJECT_NAME = 64  # characters; more than in a DNS label, because these names are not used in DNS
MAX_SECRET_BYTES = 500 << 10
MAX_CONFIG_BYTES = 1000 << 10  # fits into an entry of the log


def check_file_spec(minimum: int, maximum: int) -> Callable[[types_pb2.FileSpec], None]:
    """Returns a check for files of `minimum` to `maximum` bytes. The check raises InvalidArgument."""

    def check(spec: types_pb2.FileSpec) -> None:
        if len(spec.data) < minimum:
            raise refuse("data", "is empty")
        if len(spec.data) > maximum:
            raise refuse("data", f"is {len(spec.data)} bytes large; at most {maximum >> 10} KiB are allowed")
        if spec.template_driver == "golang":
            expanded_file(spec.data, f'the template of "{spec.name}"', SAMPLE, lambda kind, name: b"", task_budget())
        elif spec.template_driver:
            raise refuse("template_driver", f"{spec.template_driver!r} is not known; say golang, or nothing")

    return check
