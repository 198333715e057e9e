"""Go's templates, as users write them in `--format`."""

from __future__ import annotations

import json
from functools import reduce

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting.docker_names import all_renamed
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.templates import Record, Template
from orchestrator.docker.table import FIELDS

SERVICE = Record(
    {
        "service": {
            "id": "abc",
            "meta": {"created_at": "2026-01-31T12:00:00Z"},
            "spec": {"name": "web", "labels": {"a": "b"}, "task": {"container": {"env": ["A=1"]}}},
            "published_ports": [{"published_port": 80}, {"published_port": 81}],
            "update_status": None,
        }
    }
)


@pytest.mark.parametrize(
    ("template", "text"),
    [
        (r"{{.ID}}\t{{.Spec.Name}}", "abc\tweb"),
        ("{{.CreatedAt}}", "2026-01-31T12:00:00Z"),
        ("{{json .Spec.TaskTemplate.ContainerSpec.Env}}", '["A=1"]'),
        ("{{.Spec.Labels}} {{.UpdateStatus.State}}", "map[a:b] <no value>"),
        ('{{index .Spec.Labels "a"}}', "b"),
        ("{{range .PublishedPorts}}{{println .PublishedPort}}{{end}}", "80\n81\n"),
        ("{{range $key, $value := .Spec.Labels}}{{$key}}={{$value}}{{end}}", "a=b"),
        ("{{with .UpdateStatus}}{{.State}}{{else}}none{{end}}", "none"),
        ('{{if eq .Spec.Name "db"}}1{{else if .ID}}2{{else}}3{{end}}', "2"),
        ("{{.Spec.Name | upper}}  {{- len .PublishedPorts}}", "WEB2"),
        ('{{printf "%-5s|%v" .Spec.Name 3}}', "web  |3"),
        ("{{(index .PublishedPorts 0).PublishedPort}}", "80"),
    ],
)
def test_templates_print_what_go_prints(template: str, text: str) -> None:
    assert Template(template).render(SERVICE) == text


def test_fields_have_dockers_names() -> None:
    service = types.Service(id="abc", meta=types.Meta(version=7))
    service.spec.name = "web"
    service.spec.labels["my_label"] = "a"
    service.spec.mode.replicated.replicas = 3
    service.spec.task.container.directory = "/srv"
    service.spec.task.limits.nano_cpus = 5
    service.spec.endpoint_mode = types.ENDPOINT_MODE_DNSRR
    service.published_ports.add(published_port=80, mode=types.PUBLISH_MODE_HOST)
    whole = as_json(control.ServiceSummary(service=service, running=2))

    def shown(template: str) -> str:
        return Template(template).render(Record({"ID": "abc"}, whole))

    spec = json.loads(shown("{{json .Spec}}"))
    assert (spec["Name"], spec["Labels"], spec["EndpointSpec"]["Mode"]) == ("web", {"my_label": "a"}, "dnsrr")
    assert spec["Mode"] == {"Replicated": {"Replicas": 3}}
    assert spec["TaskTemplate"]["ContainerSpec"]["Dir"] == "/srv"
    assert spec["TaskTemplate"]["Resources"]["Limits"]["NanoCPUs"] == 5
    assert shown("{{.Version.Index}} {{.Spec.TaskTemplate.Resources.Limits.NanoCPUs}}") == "7 5"
    assert shown("{{range .Endpoint.Ports}}{{.PublishedPort}} {{.PublishMode}}{{end}}") == "80 host"
    service.spec.mode.CopyFrom(types.ServiceMode(**{"global": types.GlobalMode()}))
    whole = as_json(service)
    assert shown("{{if .Spec.Mode.Global}}global{{else}}replicated{{end}}") == "global"
    assert shown('{{.Label "my_label"}} {{.Label "other"}}.') == "a ."


def test_settings_of_services_have_the_names_of_dockers_api() -> None:
    spec, settings = types.ServiceSpec(), [setting for setting in FIELDS if setting.path]
    for setting in settings:
        reduce(getattr, setting.path.split(".")[:-1], spec).SetInParent()
    shown, others = all_renamed(as_json(spec)), set()
    for setting in settings:
        *parents, name = setting.json.split(".")
        if name not in reduce(lambda found, parent: found.get(parent, {}), parents, shown):
            others.add(name)
    assert others == {"NoNewPrivileges", "GenericResources", "Preferences", "MaxReplicas"}  # these have ours


@pytest.mark.parametrize(
    ("template", "hint"),
    [
        ("{{.Nmae}}", ".Nmae"),
        ("{{if .ID}}", "{{end}}"),
        ("{{end}}", "closes nothing"),
        ("{{.ID", "without }}"),
        ("{{shout .ID}}", "no function 'shout'"),
        ("{{index .PublishedPorts 7}}", "too short"),
    ],
)
def test_a_wrong_template_is_explained(template: str, hint: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        Template(template).render(SERVICE)
    assert hint in str(refused.value)
