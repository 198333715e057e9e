"""What Compose files say together: the traps that other tools fell into, and the long form of every short one."""

import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml
from swarm.basics.errors import InvalidArgument, ResourceExhausted

from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems, plain


def loaded(files: Mapping[str, str], *chosen: str, environment: Mapping[str, str] | None = None, **options: Any) -> Any:
    """The plain model of files that are in the directory /p."""
    texts = {f"/p/{name}": textwrap.dedent(text) for name, text in files.items()}
    place = Workspace(Path("/p"), environment or {}, texts.get)
    problems: Problems = options.pop("problems", None) or Problems()
    project = load(chosen or ["a.yaml"], place, problems, name="s", **options)
    problems.check()
    return plain(project.model)


def service(text: str, **options: Any) -> Any:
    """The service `web`, of whose keys `text` is."""
    others = options.pop("others", "")
    keys = textwrap.indent(textwrap.dedent(text), "    ")
    return loaded({"a.yaml": f"services:\n  web:\n    image: x\n{keys}\n{others}"}, **options)["services"]["web"]


def merged(first: str, second: str) -> Any:
    """The service `web` of two files."""
    texts = [f"services:\n  web:\n{textwrap.indent(textwrap.dedent(text), '    ')}" for text in (first, second)]
    return loaded({"a.yaml": texts[0], "b.yaml": texts[1]}, "a.yaml", "b.yaml")["services"]["web"]


def refusal(text: str, **options: Any) -> str:
    with pytest.raises(InvalidArgument) as caught:
        service(text, **options)
    return str(caught.value)


def ports(found: Any) -> list[str]:
    return [f"{port.get('published', '')}:{port['target']}/{port['protocol']}" for port in found["ports"]]


# ------------------------------------------------------------------------------------------------------------------ YAML


def test_scalars_are_what_they_look_like() -> None:
    found = service(
        """
        ports: [9022:22, 80]
        restart: no
        environment: {on: yes, VERSION: 1.10, AT: 12:30, DAY: 2026-01-02, N: 010, EMPTY: "", NONE: ~}
        init: yes
        """
    )
    assert ports(found) == ["9022:22/tcp", ":80/tcp"]
    assert (found["restart"], found["init"]) == ("no", True)
    expected = {"on": "yes", "VERSION": "1.10", "AT": "12:30", "DAY": "2026-01-02", "N": "010", "EMPTY": ""}
    assert found["environment"] == expected


def test_anchors_merge_and_the_first_of_several_wins() -> None:
    text = """
    x-a: &a {user: a, hostname: a}
    x-b: &b {user: b, working_dir: /b}
    services:
      web: {<<: [*a, *b], image: x, hostname: own}
    """
    found = loaded({"a.yaml": text})["services"]["web"]
    assert (found["user"], found["hostname"], found["working_dir"]) == ("a", "own", "/b")


@pytest.mark.slow
def test_a_file_with_too_many_values_is_refused_before_its_end() -> None:
    with pytest.raises(InvalidArgument, match=r"a\.yaml:1: the file has more than 50,000 values"):
        loaded({"a.yaml": f"x-a: [{'1,' * 1_900_000}\n\t@ no YAML"})


def test_aliases_that_multiply_are_refused() -> None:
    lines = ["x-0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"x-{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 9)]
    with pytest.raises(InvalidArgument, match="more than 50,000 values, with what its aliases repeat"):
        loaded({"a.yaml": "\n".join(lines)})
    with pytest.raises(InvalidArgument, match="does an alias contain itself") as caught:
        loaded({"a.yaml": "x-a: &a {environment: *a}"})
    assert len(str(caught.value)) < 200


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("services:\n\tweb:\n", "a.yaml:2: found a tab; indent with spaces"),
        ("services:\n  web:\n    image: x\n\tuser: a\n", "a.yaml:4: found a tab; indent with spaces"),
        ("services:\n  web: {user: @a}\n", "a.yaml:2: a value cannot begin with '@'; put it in quotes"),
        ("name:\xa0a\nservices:\n", "a.yaml:1: found a no-break space; replace it with an ordinary one"),
        ("# a\u2028services:\n\tweb:", "a.yaml:3: found a tab; indent with spaces"),
        ("# nothing yet\n", "a.yaml is empty"),
    ],
)
def test_files_that_cannot_be_read(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        loaded({"a.yaml": text})
    assert str(caught.value) == reason


def test_a_service_outside_of_services_gets_a_hint() -> None:
    with pytest.raises(InvalidArgument, match="db: 'db' is not known here; possible are name"):
        loaded({"a.yaml": "services: {web: {image: x}}\ndb: {image: x}"})


def test_all_problems_are_reported_at_once_with_their_places() -> None:
    text = """\
    services:
      web:
        image: x
        imagee: y
        deploy:
          replicas: many
        stop_grace_period: 10
        mem_limit: 512Mi
        volumes: [data:/x]
        environment: {A: 1, A: 2}
    """
    with pytest.raises(
        InvalidArgument, match=r"^a.yaml:10: services.web.environment.A: the key appears twice; keep one$"
    ):
        loaded({"a.yaml": text})
    with pytest.raises(InvalidArgument) as caught:
        loaded({"a.yaml": text.replace("A: 2", "B: 2")})
    found = str(caught.value).splitlines()
    assert [line.rpartition(": ")[0].partition(": ")[0] for line in found] == [f"a.yaml:{n}" for n in (4, 6, 7, 8)]
    assert "do you mean image?" in found[0] and "10s" in found[2]


# ------------------------------------------------------------------------------------------------------------- variables


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("${A:-${B}}", "b"),
        ("${A:-x}", "x"),
        ("${A-x}", ""),
        ("${A+x}", "x"),
        ("${A:+x}", ""),
        ("${C-${D:-{d}}}", "{d}"),
        ("{{ ${C:-a} }}", "{{ a }}"),
        ("$$(date) $5 $(x) {{.Node.Hostname}}", "$(date) $5 $(x) {{.Node.Hostname}}"),
        ("$B-${B}$$B", "b-b$B"),
        ("${B:?needed} ${A?m}", "b "),
    ],
)
def test_variables(written: str, meant: str) -> None:
    assert service(f"user: '{written}'", environment={"A": "", "B": "b"})["user"] == meant


def test_variables_that_cannot_be_filled_in() -> None:
    assert "a.yaml:4: services.web.user: the variable A is needed: set it" in refusal("user: ${A:?set it}")
    assert "is not a variable" in refusal("user: ${A!b}")
    assert "without its }" in refusal("user: ${A")
    problems = Problems()
    assert service("user: x$A", problems=problems)["user"] == "x"
    assert problems.warnings == ["a.yaml:4: services.web.user: the variable A is not set; it is blank"]


def test_the_directory_s_env_file_fills_in_what_the_environment_lacks() -> None:
    files = {"a.yaml": "services: {web: {image: 'x:$TAG$OWN', scale: '${N}'}}", ".env": "TAG=1\nOWN=file\nN=3\n"}
    found = loaded(files, environment={"OWN": "environment"})["services"]["web"]
    assert (found["image"], found["scale"]) == ("x:1environment", 3)


def test_env_files() -> None:
    text = """
    # comment
    export A=a b # comment
    B: b#c
    C='a$b # c'
    D="x\\n\\"$A\\" \\$A
    y"
    E=${NO:-e}
    OURS
    GONE
    LATER=1
    """
    files = {
        "a.yaml": """
        services:
          web: {image: x, env_file: [one.env, {path: none, required: false}, two.env], environment: {A: "", GONE2: }}
        """,
        "one.env": textwrap.dedent(text),
        "two.env": "LATER=2\nGONE2=x",
    }
    found = loaded(files, environment={"OURS": "ours"})["services"]["web"]
    assert found["environment"] == {
        "A": "", "B": "b#c", "C": "a$b # c", "D": 'x\n"a b" $A\ny', "E": "e", "OURS": "ours", "LATER": "2",
    }  # fmt: skip
    problems = Problems()
    loaded({"a.yaml": "services: {web: {image: x, env_file: e}}", "e": "PW=a$b"}, problems=problems)
    assert "the variable b is not set" in problems.warnings[0]
    with pytest.raises(InvalidArgument, match="/p/gone does not exist"):
        loaded({"a.yaml": "services: {web: {image: x, env_file: gone}}"})


# ----------------------------------------------------------------------------------------------------------- short forms


def test_ports() -> None:
    found = service(
        "ports: ['443:443', '443:443/udp', '127.0.0.1:5432:5432', '8000-8001:80-81', '9000-9010:90', '[::1]:1:2']"
    )
    assert ports(found) == [
        "443:443/tcp", "443:443/udp", "5432:5432/tcp", "8000:80/tcp", "8001:81/tcp", "9000-9010:90/tcp", "1:2/tcp",
    ]  # fmt: skip
    assert (found["ports"][2]["host_ip"], found["ports"][-1]["host_ip"]) == ("127.0.0.1", "::1")
    assert "same length" in refusal("ports: ['8000-8002:80-81']")


def test_mounts() -> None:
    found = service(
        "volumes: ['data:/d:ro', './x:/x:rslave', /anonymous, '~/h:/h', "
        "{type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 01777}}]",
        others="volumes: {data: }", environment={"HOME": "/home/me"},
    )["volumes"]  # fmt: skip
    assert found[0] == {"type": "volume", "target": "/d", "source": "data", "read_only": True}
    assert found[1] == {
        "type": "bind",
        "target": "/x",
        "source": "/p/x",
        "bind": {"create_host_path": True, "propagation": "rslave"},
    }
    assert (found[2], found[3]["source"]) == ({"type": "volume", "target": "/anonymous"}, "/home/me/h")
    assert found[4]["tmpfs"] == {"size": "1m", "mode": "01777"}
    assert "or set its variable" in refusal("volumes: ['$A:/x']")
    assert "the volume 'src' is not declared" in refusal("volumes: ['src:/x']")
    assert "type is missing" in refusal("volumes: [{target: /x}]")


def test_commands_are_words_and_no_shell() -> None:
    found = service("command: sh -c 'a | b'\nentrypoint: [a, 1]\nhealthcheck: {test: a || b}")
    assert (found["command"], found["entrypoint"]) == (["sh", "-c", "a | b"], ["a", "1"])
    assert found["healthcheck"]["test"] == ["CMD-SHELL", "a || b"]
    assert "write ['sh', '-c', '…']" in refusal("command: a | b")
    assert "a list begins with CMD" in refusal("healthcheck: {test: [a, b]}")


def test_dependencies_networks_and_files() -> None:
    found = service(
        "depends_on: [db]\nnetworks: [front]\nsecrets: [key, {source: key, target: other, mode: 0440}]",
        others="  db: {image: y}\nnetworks: {front: }\nsecrets: {key: {file: ./k}}",
    )
    assert found["depends_on"] == {"db": {"required": True, "condition": "service_started"}}
    assert found["networks"] == {"front": None}
    assert found["secrets"] == [{"source": "key"}, {"source": "key", "target": "other", "mode": "0440"}]
    assert "leading 0" in refusal("secrets: [{source: key, mode: 440}]", others="secrets: {key: {file: ./k}}")
    assert "there is no service 'db'" in refusal("depends_on: [db]")
    assert "exactly one of file" in refusal("user: a", others="configs: {c: {file: x, content: y}}")


# --------------------------------------------------------------------------------------------------------------- merging


def test_lists_append_and_mappings_merge() -> None:
    found = merged(
        "ports: ['80:80', '443:443/udp', '443:443']\nenvironment: [A=1, B=1]\ncommand: a b\nsecurity_opt: [x]\nimage: x",
        "ports: ['81:80']\nenvironment: {B: 2}\ncommand: c\nsecurity_opt: [x]\nimage: ",
    )
    assert ports(found) == ["80:80/tcp", "443:443/udp", "443:443/tcp", "81:80/tcp"]
    assert (found["environment"], found["command"]) == ({"A": "1", "B": "2"}, ["c"])
    assert (found["security_opt"], found["image"]) == (["x"], "x")


def test_reset_and_override() -> None:
    found = merged(
        "image: x\nports: ['80:80']\nuser: a\nenvironment: [A=1, B=1]",
        "ports: !override ['81:80']\nuser: !reset null\nenvironment: {A: !reset null}",
    )
    assert (ports(found), found["environment"]) == (["81:80/tcp"], {"B": "1"})
    assert "user" not in found


def test_options_of_a_log_driver_do_not_pass_to_another() -> None:
    first = "image: x\nlogging: {driver: json-file, options: {max-size: 1m}}"
    assert merged(first, "logging: {options: {max-file: 2}}")["logging"]["options"] == {
        "max-size": "1m",
        "max-file": "2",
    }
    assert merged(first, "logging: {driver: journald}")["logging"] == {"driver": "journald"}


# ------------------------------------------------------------------------------------------ include, extends and profiles


def test_paths_of_an_extended_service_start_at_its_file() -> None:
    files = {
        "a.yaml": "services: {web: {extends: {file: sub/x.yaml, service: base}, environment: {B: own}}}",
        "sub/x.yaml": """
        services:
          base: {extends: older, env_file: a.env, volumes: ['./d:/d']}
          older: {image: 'x:$TAG', user: me}
        """,
        "sub/a.env": "A=sub\nB=sub",
        ".env": "TAG=7",
    }
    found = loaded(files)["services"]["web"]
    assert (found["image"], found["user"], found["volumes"][0]["source"]) == ("x:7", "me", "/p/sub/d")
    assert found["environment"] == {"A": "sub", "B": "own"}


def test_circles() -> None:
    with pytest.raises(InvalidArgument, match="extends itself: a → b → a"):
        loaded({"a.yaml": "services: {a: {extends: b}, b: {extends: a}}"})
    with pytest.raises(InvalidArgument, match="includes itself"):
        loaded({"a.yaml": "include: [a.yaml]"})
    with pytest.raises(InvalidArgument, match="depends on itself"):
        loaded({"a.yaml": "services: {a: {image: x, depends_on: [b]}, b: {image: x, depends_on: [a]}}"})


def test_an_included_project_has_its_own_directory_and_variables() -> None:
    shared = "networks: {out: {external: true}}"
    files = {
        "a.yaml": "include: [one/a.yaml, two.yaml]\nservices: {one: {user: changed}}",
        "one/a.yaml": f"services: {{one: {{extends: {{file: ./y.yaml, service: y}}, hostname: $H}}}}\n{shared}",
        "one/y.yaml": "services: {y: {image: y}}",
        "one/.env": "H=own\nTAG=one",
        "two.yaml": f"services: {{two: {{image: 'x:$TAG', networks: [out]}}}}\n{shared}",
        ".env": "TAG=ours",
    }
    found = loaded(files)
    assert (found["services"]["one"]["image"], found["services"]["one"]["hostname"]) == ("y", "own")
    assert (found["services"]["one"]["user"], found["services"]["two"]["image"]) == ("changed", "x:ours")
    assert found["networks"]["out"] == {"name": "out", "external": True}


def test_profiles() -> None:
    files = {"a.yaml": "services: {a: {image: x}, b: {image: x, profiles: [debug]}}"}
    assert set(loaded(files)["services"]) == {"a"}
    assert set(loaded(files, profiles=["debug"])["services"]) == {"a", "b"}
    assert set(loaded(files, environment={"COMPOSE_PROFILES": "*"})["services"]) == {"a", "b"}


def test_files_are_found_as_compose_finds_them() -> None:
    texts = {"/p/compose.yaml": "services: {a: {image: x}}", "/p/compose.override.yaml": "services: {a: {user: u}}"}
    project = load([], Workspace(Path("/p/deep/er"), {}, texts.get), Problems())
    assert (project.name, project.model.get("services")["a"]["user"]) == ("p", "u")
    chosen = {
        "/p/.env": "COMPOSE_FILE=in/b.yaml\nA=1",
        "/p/in/b.yaml": "services: {b: {image: 'x:$A$B'}}",
        "/p/in/.env": "A=2\nB=3",
    }
    project = load([], Workspace(Path("/p"), {}, chosen.get), Problems())
    assert project.model.get("services")["b"]["image"] == "x:13"


# ---------------------------------------------------------------------------------------------------------------- output


def test_names_and_the_default_network() -> None:
    found = loaded({"a.yaml": "services: {a: {image: x}}\nvolumes: {data: , kept: {name: own}}"})
    assert found["services"]["a"]["networks"] == {"default": None}
    assert found["networks"] == {"default": {"name": "s_default"}}
    assert found["volumes"] == {"data": {"name": "s_data"}, "kept": {"name": "own"}}


def test_what_is_printed_is_a_compose_file_that_says_the_same() -> None:
    text = """
    services:
      web:
        image: x
        command: [sh, -c, "echo $$HOME no"]
        ports: ['22:22', '53:53/udp']
        environment: {A: 'no', B: 'a$$b'}
        ulimits: {nofile: 10}
        volumes: ['data:/d']
        deploy: {replicas: 2, placement: {constraints: [node.role==worker]}}
    volumes: {data: }
    """
    from orchestrator.cli.commands.stack.files import as_compose_file

    first = loaded({"a.yaml": text})
    printed = as_compose_file(first)
    assert loaded({"a.yaml": printed}) == first
    assert yaml.safe_load(printed)["services"]["web"]["environment"]["A"] == "no"


def test_a_later_file_gives_a_host_another_address() -> None:
    first, second = "extra_hosts: ['db:192.0.2.1', 'db:2001:db8::1', 'log:192.0.2.5']", "extra_hosts: {db: 192.0.2.99}"
    assert merged(first, second)["extra_hosts"] == ["log=192.0.2.5", "db=192.0.2.99"]


@pytest.mark.parametrize("name", ["compose.override.yml", "docker-compose.override.yaml"])
def test_any_name_of_an_override_fits_any_name_of_a_file(name: str) -> None:
    texts = {"/p/docker-compose.yml": "services: {a: {image: x}}", f"/p/{name}": "services: {a: {user: u}}"}
    project = load([], Workspace(Path("/p"), {}, texts.get), Problems(), name="s")
    assert plain(project.model)["services"]["a"]["user"] == "u"


# ---------------------------------------------------------------------------------------------------------------- limits


@pytest.mark.slow
def test_a_long_env_file_is_read_in_one_go() -> None:
    lines = [f"V{number}=${{V{number - 1}:-x}}" for number in range(1, 20_000)]
    files = {"a.yaml": "services: {a: {image: 'i:$V19999'}}", ".env": "\n".join(lines)}
    assert loaded(files)["services"]["a"]["image"] == "i:x"


def test_errors_in_env_files_name_the_line() -> None:
    text = "# note\n\nA='1\n2'\nB=2\n  not one\n"
    with pytest.raises(InvalidArgument, match=r"\.env:6: this line is not NAME=VALUE"):
        loaded({"a.yaml": "services: {}", ".env": text})


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ("${A:-" * 2000 + "x" + "}" * 2000, "more than 50 variables are nested"),
        ("$V40", "longer than 1 MiB"),  # each variable is the one before it, twice
    ],
)
def test_variables_that_grow_are_refused(value: str, reason: str) -> None:
    doubled = "V0=0123456789\n" + "".join(f"V{n}=$V{n - 1}$V{n - 1}\n" for n in range(1, 41))
    with pytest.raises(InvalidArgument, match=reason) as caught:
        loaded({"a.yaml": f"services: {{a: {{image: '{value}'}}}}", ".env": doubled})
    assert len(str(caught.value)) < 20_000


def test_many_long_values_are_refused() -> None:
    values = ", ".join(f"K{number}: $LONG" for number in range(20))
    with pytest.raises(ResourceExhausted, match="longer than 16 MiB"):
        loaded({"a.yaml": f"x-a: {{{values}}}"}, environment={"LONG": "x" * 1_000_000})


def test_the_ranges_of_a_file_have_a_limit_together() -> None:
    assert refusal(f"ports: {['1-99999'] * 5000}").count("the file names more than 65,536 ports") == 1
