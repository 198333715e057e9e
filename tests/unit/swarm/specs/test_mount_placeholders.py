"""Placeholders in a mount's target, and in its volume's labels and options."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import STACK_LABEL
from swarm.rules.feature_levels import needed_level
from swarm.specs.services import check_service_spec
from swarm.specs.syntax.fields import mount
from swarm.specs.templates import expand_container, mount_as_first_replica, values_of
from swarm.v1 import types_pb2 as types

from orchestrator.validation.services import check_mount_placeholders

NFS = "volume-opt=type=nfs,volume-opt=o=addr=10.0.0.9,volume-opt=device=:/export"
OF_SLOT = f"source=data-{{{{.Task.Slot}}}},target=/data/{{{{.Task.Slot}}}},{NFS}/{{{{.Task.Slot}}}}"


def service(*mounts: str, **labels: str) -> types.ServiceSpec:
    spec = types.ServiceSpec(name="web", labels=labels)
    spec.mode.replicated.replicas, spec.task.container.image = 2, "web"
    spec.task.container.mounts.extend(map(mount, mounts))
    return spec


def of_task(spec: types.ServiceSpec, host: str = "w1") -> types.Mount:
    task = types.Task(id="t1", service_id="s1", service_name="web", slot=2, node_id="n1")
    return expand_container(spec.task.container, values_of(task, spec, types.NodeDescription(hostname=host))).mounts[0]


def check(spec: types.ServiceSpec, known: types.ServiceSpec | None = None) -> None:
    check_service_spec(spec)
    check_mount_placeholders(spec, known=known or types.ServiceSpec())


def test_each_slot_gets_its_own_directory() -> None:
    spec = service(OF_SLOT + ",volume-label=of={{.Service.Name}} {{.Service.Labels.path}}", path="a/b")
    check(spec)
    assert of_task(spec) == mount(f"source=data-2,target=/data/2,{NFS}/2,volume-label=of=web a/b")


def test_two_labels_give_two_targets() -> None:
    check(service("target=/{{.Service.Labels.a}}", "target=/{{.Service.Labels.b}}", a="x", b="y"))


@pytest.mark.parametrize("value", ["../etc", "..", "/", "a,bind", "a b", "-a", ""])
@pytest.mark.parametrize("text", ["target=/data/{}", f"target=/data,{NFS}/{{}}"])
def test_a_value_neither_leaves_a_directory_nor_adds_an_option(text: str, value: str) -> None:
    with pytest.raises(InvalidArgument, match="must stand for a name"):
        check(service(text.format("{{.Service.Labels.dir}}"), **({"dir": value} if value else {})))
    with pytest.raises(InvalidArgument, match="must stand for a name"):
        of_task(service(text.format("{{.Node.Hostname}}")), host=value)


def test_a_target_cannot_become_that_of_another_mount() -> None:
    with pytest.raises(InvalidArgument, match="becomes that of another mount"):
        of_task(service("target=/data/{{.Task.Slot}}", "target=/data/2/"))


@pytest.mark.parametrize("key", [STACK_LABEL, "swarm.fresh", "swarm.single-writer"])
def test_the_labels_that_the_swarm_reads_are_never_filled_in(key: str) -> None:
    spec = service(f"source=data,target=/data,volume-label={key}={{{{.Service.Name}}}}")
    with pytest.raises(InvalidArgument, match="cannot have placeholders"):
        check(spec)
    assert of_task(spec).volume.spec.labels[key] == "{{.Service.Name}}"


@pytest.mark.parametrize(("name", "directory"), [("data", "{{.Task.Slot}}"), ("data-{{.Task.Slot}}", "{{.Task.ID}}")])
def test_tasks_with_other_options_need_other_names(name: str, directory: str) -> None:
    with pytest.raises(InvalidArgument, match=f"add {directory} to it"):
        check(service(f"source={name},target=/data,{NFS}/{directory}"))


@pytest.mark.parametrize("text", ["{{.Sesame}}", "{{if 1}}sesame{{end}}", "{{.Task.Index}}"])
def test_other_text_with_braces_is_refused_unless_it_is_stored(text: str) -> None:
    spec = service(f"source=data,target=/data,{NFS}/{text}")
    with pytest.raises(InvalidArgument, match="the option device may have only single placeholders") as refused:
        check(spec)
    assert "sesame" not in str(refused.value).lower()
    check(spec, known=spec)
    assert of_task(spec) == spec.task.container.mounts[0]
    assert needed_level(spec.task).level == 0


def test_quoted_braces_stay() -> None:
    spec = service("target=/data,volume-label=form={{`{{.Name`}}")
    check(spec)
    assert of_task(spec).volume.spec.labels["form"] == "{{.Name"


def test_only_upgraded_nodes_get_such_tasks() -> None:
    assert needed_level(service(OF_SLOT).task).level == 12
    assert needed_level(service("source=data-{{.Task.Slot}},target=/data").task).level == 0


def test_a_one_off_command_mounts_the_directory_of_its_service() -> None:
    found = mount(f"source=data,target=/{{{{.Service.Name}}}},{NFS}/{{{{.Service.Name}}}}")
    mount_as_first_replica(found, types.Service(spec=service()))
    assert found == mount(f"source=data,target=/web,{NFS}/web")
