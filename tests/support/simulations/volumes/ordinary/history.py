"""Plays the history of one seed."""

from random import Random

from tests.support.simulations.control_plane.leader import stop_leaders
from tests.support.simulations.volumes.ordinary.commands import Operator
from tests.support.simulations.volumes.ordinary.drawing import draw
from tests.support.simulations.volumes.ordinary.healing import check_healing
from tests.support.simulations.volumes.ordinary.programs import IDLE, OTHER, STACKS
from tests.support.simulations.volumes.ordinary.world import StorageWorld

STEPS = 24
PAUSES = (0.2, 1, 4, 10, 20, 40, 75)  # seconds after a step
WEIGHTS = {
    **dict.fromkeys(("come_back", "start"), 4),
    **dict.fromkeys(("constrain", "scale", "drain", "activate", "silence", "power_cut"), 3),
    **dict.fromkeys(("update", "move_service", "move_volume", "remove_node", "retire", "reboot", "deploy"), 2),
    **dict.fromkeys(("start_first", "roll_back", "stop", "remove", "demote", "elect", "release_bad_image"), 1),
    **dict.fromkeys(("rename_service", "rename_volume", "roll_back_stack", "forget_file"), 1),
}


def play(seed: int, stack: str = "") -> StorageWorld:
    """One history. A failure has the story as its note."""
    stack, rng = stack or sorted(STACKS)[seed % len(STACKS)], Random(f"programs of {seed}")
    programs = [draw(rng, each) for each in STACKS[stack]]
    world = StorageWorld(seed, [*programs, IDLE, OTHER])
    world.tell(f"the stack {stack}")
    for program in programs:
        world.tell(str(program))
    operator = Operator(world, programs)
    try:
        operator.add_idle(IDLE)
        operator.set_up()
        world.run(world.rng.choice(PAUSES))
        for step in world.rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=STEPS):
            operator.take(step)
            world.run(world.rng.choice(PAUSES))
            world.check()
        operator.recover()
        world.check()
        check_healing(operator)
    except Exception as error:
        error.add_note("\n".join(world.story))
        raise
    finally:
        stop_leaders()
    return world
