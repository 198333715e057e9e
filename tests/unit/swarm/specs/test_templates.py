"""Placeholders: what each stands for, what is refused, and that what comes out can lead nowhere else."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.templates import (
    PLACEHOLDERS,
    SAMPLE,
    Values,
    as_first_replica,
    expand_container,
    expanded,
    expanded_command,
    expanded_file,
    in_service,
    in_slot,
    is_mount_template,
    task_budget,
    values_of,
)
from swarm.v1 import types_pb2 as types

from tests.support.effort import at_most_lines

TASK = types.Task(id="t1", service_id="s1", service_name="web", slot=2, node_id="n1")
SPEC = types.ServiceSpec(name="web", labels={"tier": "front", "a.b": "dotted", "up": "../../etc"})
NODE = types.NodeDescription(hostname="host-a", os="linux", architecture="amd64")
VALUES = values_of(TASK, SPEC, NODE)


def variable(text: str, values: Values = VALUES) -> str:
    return expand_container(types.ContainerSpec(env=[f"A={text}"]), values).env[0].removeprefix("A=")


def file(text: str, values: Values = VALUES) -> str:
    def lookup(kind: str, name: str) -> bytes | None:
        return {"key": b"hunter2", "key-2": b"second"}.get(name)

    return expanded_file(text.encode(), "site.conf", values, lookup, task_budget()).decode()


@pytest.mark.parametrize(
    ("text", "filled"),
    [
        ("no placeholder", "no placeholder"),
        ("{{.Service.ID}} {{.Service.Name}}", "s1 web"),
        ("{{ .Node.ID }}/{{.Node.Hostname}}", "n1/host-a"),
        ("{{.Node.Platform.OS}}-{{.Node.Platform.Architecture}}", "linux-amd64"),
        ("{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}", "t1 web.2.t1 2"),
        ('{{.Service.Labels.tier}} {{index .Service.Labels "a.b"}} [{{.Service.Labels.none}}]', "front dotted []"),
        ('{{"{{"}}.Task.Slot}}', "{{.Task.Slot}}"),
        # Go refuses these, but stored services have them.
        ("{{-.Task.Slot-}}{{.Service.Labels.1st}}", "2"),
        ('{{"a\nb"}} {{ is not closed', "a\nb {{ is not closed"),
    ],
)
def test_each_placeholder_stands_for_something_of_the_task(text: str, filled: str) -> None:
    assert expanded(text, VALUES) == variable(text) == file(text) == filled


@pytest.mark.parametrize(
    ("text", "filled"),
    [
        ('{{"{{ .Suffix }}"}} {{`{{ .Suffix }}`}}', "{{ .Suffix }} {{ .Suffix }}"),
        ('{{ "{{" }} .Suffix {{ "}}" }}', "{{ .Suffix }}"),
        ('{{if eq .Task.Slot "1"}}first{{else}}other{{end}}{{/* a comment */}}', "other"),
        ("{{range $key, $_ := .Service.Labels}}{{$key}} {{end}}", "a.b tier up "),
        ("{{.Service.Labels}}", "map[a.b:dotted tier:front up:../../etc]"),
        ('{{.Task.Slot | printf "%s-%03s" .Service.Name}}', "web-002"),
        ('{{with .Node}}{{join "/" .ID .Hostname $.Task.ID}}{{end}}', "n1/host-a/t1"),
        ("{{slice .Node.Hostname 0 4}}", "host"),
    ],
)
def test_variables_and_files_are_go_templates(text: str, filled: str) -> None:
    assert variable(text) == file(text) == filled
    variable(text, SAMPLE)


def test_white_space_is_trimmed_but_no_mount_gets_another_directory() -> None:
    assert variable("x {{- .Task.Slot }}") == file("x\n{{- .Task.Slot -}}\n") == "x2"
    assert expanded("/srv/x {{- .Task.Slot }}", VALUES) == "/srv/x 2"


def test_a_mount_has_only_single_placeholders() -> None:
    volume = types.Mount(type=types.MOUNT_TYPE_VOLUME, source='{{if eq .Task.Slot "2"}}theirs{{end}}', target="/data")
    with pytest.raises(InvalidArgument, match="may have only single placeholders"):
        expand_container(types.ContainerSpec(mounts=[volume]), SAMPLE)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("{{range 1000000000}}{{end}}", "too many steps"),
        ("{{range 200}}{{range 200}}{{range 200}}{{end}}{{end}}{{end}}", "too many steps"),
        ('{{$a := "x"}}{{range 64}}{{$a = print $a $a}}{{end}}', "too much text"),
        ('{{printf "' + "%999999[1]d" * 1000 + '" 1}}', "too much text"),
        ('{{join (printf "%999999s" "")' + ' ""' * 1000 + "}}", "too much text"),
        ("{{" + "(" * 5000 + "1" + ")" * 5000 + "}}", "nested too deeply"),
        ("{{if 1}}" * 5000 + "{{end}}" * 5000, "nested too deeply"),
    ],
    ids=range(7),
)
def test_the_work_of_a_template_is_bounded(text: str, problem: str) -> None:
    for evaluate in (variable, file):
        with pytest.raises(InvalidArgument, match=problem):
            evaluate(text)


def test_variables_share_their_bounds_and_only_loops_reach_them() -> None:
    assert variable("{{range 9000}}{{end}}") == ""
    with pytest.raises(InvalidArgument, match="too many steps"):
        expand_container(types.ContainerSpec(env=["A={{range 9000}}{{end}}"] * 3), VALUES)
    assert file('{{""}}x' * 5000) == "x" * 5000


@pytest.mark.parametrize("evaluate", [variable, file])
def test_plain_text_gives_a_check_no_steps(evaluate) -> None:
    with at_most_lines(600_000), pytest.raises(InvalidArgument, match="too many steps"):
        evaluate("# a comment\n" * 80_000 + "{{range 1000000000}}{{if 1}}{{end}}{{end}}", SAMPLE)


def test_a_check_accepts_any_number_of_actions_outside_loops() -> None:
    assert file("{{1}}\n" * 6000 + "{{range 19000}}{{end}}", SAMPLE) == "1\n" * 6000


def test_a_stored_template_keeps_the_steps_of_its_plain_text() -> None:
    text = "# a comment\n" * 1000
    assert file(text + "{{range 30000}}{{end}}") == text


@pytest.mark.parametrize("rest", ["{" * 1_000_000, '{{"' + " " * 1_000_000 + '"}}'], ids=["braces", "spaces"])
def test_the_search_for_actions_is_linear(rest: str) -> None:
    """A quadratic one would take hours, in a regular expression that no other thread can interrupt."""
    assert in_slot("{{ .Task.Slot }}" + rest, "web", 2) == "2" + rest
    assert in_service("{{.Service.Name}}" + rest, "web") == "web" + rest
    assert is_mount_template("{{.Task.Slot}}" + rest)


def test_only_files_reach_secrets() -> None:
    assert file('{{secret (print "key-" .Task.Slot)}} {{config "key" | len}}') == "second 7"
    with pytest.raises(InvalidArgument, match="there is no function 'secret'"):
        variable('{{secret "key"}}')


@pytest.mark.parametrize(
    "action",
    ['secret (secret "key")', 'eq (secret "key") 1', 'slice "hunter2" 9', 'len "hunter2" 1', 'range secret "key"'],
)
def test_the_error_of_a_task_shows_no_secret(action: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^site\.conf, line 2: ") as refused:
        file("first\n{{" + action + "}}" + "{{end}}" * action.startswith("range"))
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize(
    "text",
    [
        '{{.Service.Name}}-{{index .Service.Labels "a.b"}}-{{.Task.ID}}',
        "{ {{- .Service.Name -}} b {{- /* c */ -}} d",
        '{{if eq $.Service.Labels.tier "front"}}{{print .Service.ID ".Service.ID" .Task.ID}}{{end}}',
        '{{index .Service.Labels "a.b" | printf "%s.%s" .Node.ID}}',
        "{{range .Service.Labels}}{{.}}{{`{{`}}{{end}}",
    ],
)
def test_a_job_gets_the_values_of_the_service_that_it_copies(text: str) -> None:
    task = types.Task(id="t1", service_id="j1", service_name="job", slot=2, node_id="n1")
    of_job = values_of(task, types.ServiceSpec(name="job"), NODE)
    assert variable(as_first_replica(text, types.Service(id="s1", spec=SPEC)), of_job) == variable(text)


def test_the_slot_of_a_global_task_is_its_node() -> None:
    task = types.Task(id="t1", service_name="web", node_id="n1")
    assert expanded("{{.Task.Slot}} {{.Task.Name}}", values_of(task, SPEC, NODE)) == "n1 web.n1.t1"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("{{.Task.Slott}}", ".Task.Slott is not a placeholder (.Task has .ID, .Name, .Slot, .Index, .Address)"),
        ("{{if false}}{{print (.Suffix)}}{{end}}", ".Suffix is not a placeholder"),
        ("{{.Task.Slot.__class__}}", "only a group of placeholders has fields"),
        ("{{ . }}", "add .Service, .Node, .Task"),
        ("{{}}", "a value is missing"),
        ("{{ user }}", "there is no function 'user'"),
        ("{{if .Task.Slot}}", "it has no {{end}}"),
        ("{{if eq .Task.Slot 1}}{{end}}", "put the number in quotes"),
    ],
)
def test_a_mistake_is_refused_with_the_variable_and_an_escape(text: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=r"the variable A: .*\{\{`…`\}\}") as refused:
        variable(text, SAMPLE)
    assert problem in str(refused.value)


def test_the_check_knows_each_placeholder() -> None:
    for name in PLACEHOLDERS:
        assert expanded("{{" + name + "}}", SAMPLE) == "11"


def test_a_container_is_filled_in_and_the_spec_stays() -> None:
    container = types.ContainerSpec(
        hostname="{{.Service.Name}}-{{.Task.Slot}}", env=["A=1", "ON={{.Node.Hostname}}"],
        mounts=[types.Mount(type=types.MOUNT_TYPE_VOLUME, source="data-{{.Task.Slot}}", target="/data")],
    )  # fmt: skip
    filled = expand_container(container, VALUES)
    assert (filled.hostname, list(filled.env), filled.mounts[0].source) == ("web-2", ["A=1", "ON=host-a"], "data-2")
    assert container.hostname == "{{.Service.Name}}-{{.Task.Slot}}"


def test_a_container_without_placeholders_is_left_as_it_is() -> None:
    container = types.ContainerSpec(hostname="a", env=["A={1}"])
    assert expand_container(container, VALUES) is container


def test_what_comes_out_must_be_a_name() -> None:
    volume = types.Mount(type=types.MOUNT_TYPE_VOLUME, source="{{.Service.Labels.up}}", target="/data")
    with pytest.raises(InvalidArgument, match=r"becomes '\.\./\.\./etc', which is not a valid volume name"):
        expand_container(types.ContainerSpec(mounts=[volume]), VALUES)
    with pytest.raises(InvalidArgument, match=r"becomes '\.\./\.\./etc', which may have letters"):
        expand_container(types.ContainerSpec(hostname="{{.Service.Labels.up}}"), VALUES)
    with pytest.raises(InvalidArgument, match="has 86 characters; Linux allows 63"):
        expand_container(types.ContainerSpec(hostname="{{.Service.Name}}" + "a" * 83), VALUES)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('{{"\\x00"}}', "a NUL character"),
        ('{{printf "%131072s" ""}}', "Linux allows"),
        ("{{range 70}}" + "é" * 1000 + "{{end}}", "Linux allows"),
    ],
    ids=["nul", "long", "long in bytes"],
)
def test_what_no_process_can_get_is_refused(text: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=f"the variable A .*{problem}"):
        variable(text)
    container = types.ContainerSpec(args=["run", text], templated_command=True)
    with pytest.raises(InvalidArgument, match=f"word 2 of the command .*{problem}"):
        expanded_command(container, VALUES, lambda kind, name: b"", task_budget())


def test_the_longest_variable_passes_but_not_many_of_them() -> None:
    longest = '{{printf "%131069s" ""}}'
    assert len(variable(longest)) == 131069
    with pytest.raises(InvalidArgument, match="6 MiB"):
        expand_container(types.ContainerSpec(env=["A=" + "a" * 131069] * 48 + [f"B={longest}"]), VALUES)
