"""Go's templates, as users write them in `--format`."""

import pytest
from swarm.basics.errors import InvalidArgument

from orchestrator.cli.formatting.records import of_ours
from orchestrator.cli.formatting.templates import Template

SERVICE = of_ours(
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
        ("{{json .Spec.Task.Container.Env}}", '["A=1"]'),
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


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ('{{pad "a" 0 9000000000}}', "a width must be"),
        ('{{printf "%9000000000s" "a"}}', "a width must be"),
        ('{{$a := "a"}}{{range 60}}{{$a = print $a $a}}{{end}}', "too much text"),
        ('{{$a := pad "a" 0 900000}}{{join (split $a "") $a}}', "too much text"),
        ("{{range 1000000000}}x{{end}}", "too many steps"),
    ],
)
def test_a_template_has_limits(template: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        Template(template).render(SERVICE)


def test_each_object_of_a_list_has_the_whole_limit() -> None:
    template, large = Template("{{json .}}"), of_ours({"data": "a" * (4 << 20)})
    assert all(len(template.render(large)) > 4 << 20 for _ in range(8))


def test_the_output_for_a_whole_list_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.cli.formatting.templates.MAX_OUTPUT", 5)
    template = Template('{{"abc"}}')
    assert template.render(SERVICE) == "abc"
    with pytest.raises(InvalidArgument, match="filter the list"):
        template.render(SERVICE)
