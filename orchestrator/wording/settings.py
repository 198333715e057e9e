"""The settings of a service that `inspect --pretty` and the console show."""

from swarm.specs.scheduling.modes import is_job
from swarm.specs.services import SECTIONS
from swarm.specs.syntax.setting import Section
from swarm.v1 import types_pb2 as types


def sections_of(spec: types.ServiceSpec) -> list[Section]:
    """The sections of settings that apply to the service. Jobs have no updates."""
    return [each for each in SECTIONS if not (is_job(spec) and each.title in ("Updates", "Rollbacks"))]
