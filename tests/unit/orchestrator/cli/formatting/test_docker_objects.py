"""Templates see Docker's fields and values, and beside them the fields that only we have."""

import json

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.go_values import Duration, Time
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.records import of_ours
from orchestrator.cli.formatting.templates import Template


def summary() -> control.ServiceSummary:
    service = types.Service(id="abc", meta={"version": 7, "created_at": {"seconds": 60, "nanos": 500_000_000}})
    service.spec.name = "web"
    service.spec.labels["Delay"] = "a"
    service.spec.mode.replicated.replicas = 3
    service.spec.update.delay.seconds = 90
    service.spec.routes.add(domain="shop.test")
    service.spec.task.container.MergeFrom(types.ContainerSpec(image="web", image_digest="sha256:1"))
    service.spec.task.container.secrets.add(name="password", id="s1", target="key")
    service.spec.task.container.devices.add()
    service.update_status.state = types.UPDATE_STATE_ROLLBACK_COMPLETED
    service.virtual_ips.add(network_id="n1", address="10.0.0.2")
    for published, target in ((81, 81), (80, 80), (90, 80)):
        service.published_ports.add(published_port=published, target_port=target)
    return control.ServiceSummary(service=service, desired=3, running=3, healthy=2)


def shown(template: str, service: control.ServiceSummary) -> str:
    earlier = types.ServiceRevision(id="r1", spec=service.service.spec)
    earlier.spec.task.container.image = "web:0"
    service.service.previous_revision_id = "r1"
    revisions = control.ListRevisionsResponse(revisions=[earlier])
    networks = {"n1": types.Network(subnet="10.0.0.0/24")}
    return Template(template).render(docker_objects.service(service, networks, revisions))


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("{{.UpdateStatus.State}}", "rollback_completed"),
        ("{{.Spec.TaskTemplate.ContainerSpec.Image}}", "web:latest@sha256:1"),
        ("{{.PreviousSpec.TaskTemplate.ContainerSpec.Image}}", "web:0@sha256:1"),
        ("{{range .Spec.TaskTemplate.ContainerSpec.Secrets}}{{.SecretName}} {{.File.Name}}{{end}}", "password key"),
        ("{{.Spec.EndpointSpec.Mode}} {{(index .Endpoint.VirtualIPs 0).Addr}}", "vip 10.0.0.2/24"),
        ("{{.Spec.UpdateConfig.Delay}} {{json .Spec.UpdateConfig.Delay}}", "1m30s 90000000000"),
        ("{{.CreatedAt}} {{.Version.Index}}", "1970-01-01 00:01:00.5 +0000 UTC 7"),
        ("{{.CreatedAt.Unix}} {{.CreatedAt.UTC.UnixMilli}}", "60 60500"),
        ("{{.Spec.Labels.Delay}} {{.Spec.Labels.delay}}", "a <no value>"),
        ("{{(index .Spec.TaskTemplate.ContainerSpec.Secrets 0).File.Mode}}", "-r--r--r--"),
        # Settings that are not set.
        ("[{{.Spec.TaskTemplate.ContainerSpec.Dir}}] {{.Spec.TaskTemplate.ContainerSpec.TTY}}", "[] false"),
        ("{{if or .JobStatus .Spec.Mode.Global .Spec.TaskTemplate.ContainerSpec.Healthcheck}}set{{end}}", ""),
        # Fields that only we have.
        (
            "{{.Healthy}} {{(index .Spec.Routes 0).Domain}} {{len .Spec.TaskTemplate.ContainerSpec.Devices}}",
            "2 shop.test 1",
        ),
        ("{{.service.update_status.state}} {{len .PublishedPorts}}", "rollback-completed 3"),
    ],
)
def test_a_service(template: str, text: str) -> None:
    assert shown(template, summary()) == text


def test_an_empty_object_is_true_if_it_is_set() -> None:
    service = summary()
    service.service.spec.mode.CopyFrom(types.ServiceMode(**{"global": types.GlobalMode()}))
    service.service.update_status.Clear()
    assert shown("{{if .Spec.Mode.Global}}global{{end}}{{if .UpdateStatus}} updated{{end}}", service) == "global"


def test_json_has_our_fields_only_if_they_are_named() -> None:
    assert "Routes" not in json.loads(shown("{{json .Spec}}", summary()))
    assert json.loads(shown("{{json .Spec.Routes}}", summary()))[0]["Domain"] == "shop.test"


def test_the_content_of_a_config_is_bytes() -> None:
    record = docker_objects.file(types.Config(spec={"data": b"hi"}))
    assert (
        Template('{{printf "%s" .Spec.Data}} {{json .Spec.Data}} {{.Spec.Data}}').render(record)
        == 'hi "aGk=" [104 105]'
    )


def test_a_row_has_the_values_of_dockers_client() -> None:
    row = docker_rows.service(docker_objects.service(summary(), {}), summary().service.published_ports)
    assert row == {
        "Mode": "replicated",
        "Replicas": "3/3",
        "Image": "web:latest",
        "Ports": "*:80-81->80-81/tcp, *:90->80/tcp",
    }
    assert Template('{{.Label "Delay"}}{{.Label "other"}} {{.Healthy}}').render(row) == "a 2"


def test_objects_that_docker_lacks_have_its_version_and_times() -> None:
    record = of_ours(as_json(types.Volume(id="v1", meta={"version": 7}, spec={"name": "data"})))
    assert Template("{{.ID}} {{.Version.Index}} {{.Name}} {{.meta.version}}").render(record) == "v1 7 data 7"


@pytest.mark.parametrize(
    ("nanoseconds", "text"),
    [(0, "0s"), (20, "20ns"), (1500, "1.5µs"), (500 * 10**6, "500ms"), (10**10, "10s"), (3600_5 * 10**8, "1h0m0.5s")],
)
def test_durations_print_as_in_go(nanoseconds: int, text: str) -> None:
    assert str(Duration(nanoseconds)) == text


@pytest.mark.parametrize(
    ("fraction", "kept"), [("", ""), (".000", ""), (".120000", ".12"), (".000000001", ".000000001")]
)
def test_times_print_as_in_go(fraction: str, kept: str) -> None:
    assert str(Time(f"2026-01-31T12:00:10{fraction}Z")) == f"2026-01-31 12:00:10{kept} +0000 UTC"


def test_a_format_shows_a_field_if_it_names_the_field_or_an_object_around_it() -> None:
    showing = ("json", "{{json .}}", "{{.Swarm.Cluster.ID}}", "{{with .Swarm}}{{end}}", "{{.swarm.cluster}}", "{{$}}")
    others = ("table", "full", "{{.Swarm.NodeID}}", "{{.Name}}")
    assert tuple(form for form in showing + others if output.shows(form, "Swarm.Cluster")) == showing
