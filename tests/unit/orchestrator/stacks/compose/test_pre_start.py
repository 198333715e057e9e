"""The steps of `pre_start` become a chain of jobs, or a part of each task."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.services import show_dependency
from swarm.v1 import types_pb2 as types

from tests.support.stacks.compose import stack


def test_steps_inherit_from_their_service_and_wait_for_each_other() -> None:
    made = stack(
        """
        services:
          db: {image: db}
          web:
            build: {context: ., secrets: [key]}
            entrypoint: serve
            user: app
            environment: {A: "1", B: "2"}
            ports: ["80:80"]
            volumes: [data:/data]
            depends_on: [db]
            deploy: {replicas: 3}
            pre_start:
              - {command: manage migrate, environment: [B=secret://key], x-timeout: 1m}
              - {image: tools, working_dir: /data}
        volumes: {data: {}}
        secrets: {key: {environment: KEY}}
        """
    )
    _, first, second, web = made.services
    assert [list(map(show_dependency, spec.depends_on)) for spec in (first, second, web)] == [
        ["s_db=started"],
        ["s_web-pre-start-1=completed"],
        ["s_db=started", "s_web-pre-start-2=completed"],
    ]
    one, two = first.task.container, second.task.container
    assert (one.image, one.user, one.command, one.args) == ("s-web", "app", [], ["manage", "migrate"])
    assert (one.env, first.job_timeout.seconds) == (["A=1", "B=secret://s_key"], 60)
    assert [secret.name for secret in (*made.secrets, *one.secret_variables)] == ["s_key", "s_key"]
    assert (two.image, two.user, two.directory, two.mounts) == ("tools", "", "/data", web.task.container.mounts)
    assert (first.mode.replicated_job.total_completions, first.task.restart.condition) == (
        1,
        types.RESTART_CONDITION_NONE,
    )
    assert made.owns(first) and not first.ports and not first.task.networks[0].aliases


def test_a_step_for_each_replica_is_part_of_the_task() -> None:
    steps = "[{command: a}, {command: b, per_replica: true, x-timeout: 1m}]"
    job, web = stack(
        f"services: {{web: {{image: x, entrypoint: e, user: u, volumes: [/v], pre_start: {steps}}}}}"
    ).services
    step = types.ContainerSpec(args=["b"], user="u", mounts=web.task.container.mounts, start_timeout={"seconds": 60})
    assert (list(job.task.pre_start), list(web.task.pre_start)) == ([], [step])


@pytest.mark.parametrize(
    ("steps", "problem"),
    [
        ("{user: root}", "needs a command or an image"),
        ("{command: a, per_replica: true}, {command: b}", "move it above them"),
        ("{command: a, x-container: {}}", "needs per_replica"),
        ("{command: a, per_replica: true, x-container: {secrets: [key]}}", "not declared"),
        ("{command: a, per_replica: true, x-container: {volumes: ['data:/d']}}", "mount it so in the service too"),
        ("{image: A B}", "malformed"),
        ("{command: a}, {command: a}", "rename the service"),
    ],
)
def test_a_bad_step_is_refused_with_its_place(steps: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"a\.yaml:1.*pre_start.*{problem}"):
        stack(
            f"services: {{web: {{image: x, pre_start: [{steps}]}}, web-pre-start-2: {{image: x}}}}\nvolumes: {{data: }}"
        )
