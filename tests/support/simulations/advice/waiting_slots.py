"""Makes tasks write files, so that their slots wait for a lost node."""

from tests.support.simulations.control_plane.world import World

WAITS = "service:waits-for-data"
PATH = "/srv/pg"


def write(world: World, service_id: str) -> None:
    """Each task changes a file in its directory."""
    for task in world.serving(service_id):
        agent = world.agents[task.node_id]
        agent.tasks[task.id].changed_directories[:] = [PATH]
        world.report(agent, task.id, agent.tasks[task.id])
    world.run(1)
