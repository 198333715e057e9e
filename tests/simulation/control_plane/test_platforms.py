"""A swarm of amd64 and arm64 nodes: tasks run only where their image can."""

from collections.abc import Callable

from swarm.v1.types_pb2 import ServiceSpec

from tests.support.simulations.control_plane.world import World, service_spec

AMD64, ARM64 = ["n1", "n2"], ["n3", "n4"]


def mixed(seed: int) -> World:
    world = World(seed, nodes=2)
    world.add_node(3, "arm64")
    world.add_node(4, "arm64")
    return world


def image(name: str, *architectures: str) -> Callable[[ServiceSpec], None]:
    def change(spec: ServiceSpec) -> None:
        spec.task.container.image = name
        del spec.task.placement.platforms[:]
        for architecture in architectures:
            spec.task.placement.platforms.add(os="linux", architecture=architecture)

    return change


def nodes(world: World, service_id: str) -> list[str]:
    return sorted({task.node_id for task in world.serving(service_id)})


def test_updates_and_rollbacks_move_tasks_to_nodes_that_can_run_the_image() -> None:
    world, spec = mixed(1), service_spec(4)
    image("good", "amd64")(spec)
    web = world.create_service("web", spec)
    world.run(10)
    assert nodes(world, web) == AMD64
    world.update_service(web, image("better", "arm64"))
    world.run(60)
    assert nodes(world, web) == ARM64 and len(world.serving(web)) == 4
    world.roll_back(web)
    world.run(60)
    assert nodes(world, web) == AMD64 and len(world.serving(web)) == 4
    world.update_service(web, image("best", "amd64", "arm64"))
    world.run(60)
    assert nodes(world, web) == AMD64 + ARM64


def test_a_global_service_runs_on_each_node_that_can_run_the_image() -> None:
    world, spec = mixed(2), service_spec(0)
    getattr(spec.mode, "global").SetInParent()
    image("good", "amd64")(spec)
    web = world.create_service("web", spec)
    world.run(10)
    assert nodes(world, web) == AMD64
    assert {task.node_id for task in world.tasks(web)} == set(AMD64), "no task waits on the others"
    world.update_service(web, image("better", "amd64", "arm64"))
    world.run(60)
    assert nodes(world, web) == AMD64 + ARM64


def test_finding_out_the_platforms_of_an_image_replaces_no_task() -> None:
    """As when a service from an older version, which did not read them, is deployed again."""
    world = World(3)
    web = world.create_service("web", service_spec(4))
    world.run(10)
    before = {task.id for task in world.serving(web)}
    world.update_service(web, image("good", "amd64"))
    world.run(30)
    assert {task.id for task in world.serving(web)} == before


def test_an_update_to_an_image_that_fits_no_node_leaves_the_old_tasks() -> None:
    world, spec = World(4), service_spec(4)
    image("good", "amd64")(spec)
    web = world.create_service("web", spec)
    world.run(10)
    world.update_service(web, image("foreign", "arm64"))
    world.run(60)
    assert len(world.serving(web)) == 4
    assert {task.status.message for task in world.tasks(web) if not task.node_id} == {
        "no suitable node: 4 nodes have an unsupported platform (linux/amd64; the image has linux/arm64)"
    }
