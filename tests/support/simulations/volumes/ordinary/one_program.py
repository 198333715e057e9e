"""Starts a world with one program, for tests that script its history."""

from swarm.v1 import types_pb2 as types

from tests.support.simulations.volumes.ordinary.commands import Operator
from tests.support.simulations.volumes.ordinary.programs import PROGRAMS, Program
from tests.support.simulations.volumes.ordinary.world import StorageWorld


def running(program: Program | str, write_rate: float = 1.0) -> tuple[StorageWorld, Operator]:
    """One replica runs on n2."""
    program = PROGRAMS[program] if isinstance(program, str) else program
    world = StorageWorld(1, [program])
    world.write_rate = write_rate
    operator = Operator(world, [program])
    operator.entries[0].replicas = 1
    world.set_availability("n1", types.AVAILABILITY_DRAIN)
    operator.deploy()
    world.run(30)
    assert list(world.containers().values()) == ["n2"]
    return world, operator
