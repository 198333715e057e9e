"""Our evaluator of Go templates prints what Docker's client prints. The client inspects a container of a stand-in server."""

import json
import random
import re
import socketserver
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler

import pytest
from swarm.basics.errors import InvalidArgument

from orchestrator.cli.formatting.templates import Template
from tests.support.programs import program

pytestmark = pytest.mark.slow

CONTAINER = {
    "Id": "abc",
    "Name": "wéb one",
    "Path": "",
    "Args": ["run", "", "a b", "-x"],
    "ExecIDs": [],
    "RestartCount": 3,
    "Config": {"Tty": True, "OpenStdin": False, "Labels": {"tier": "front", "a.b": "x=1", "Z": ""}},
}
SEPARATOR = "\x1e"
Docker = Callable[[str], str]


class Refused(Exception):
    """What the client said."""


class _Daemon(BaseHTTPRequestHandler):
    def do_HEAD(self) -> None:
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")

    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n" + json.dumps(CONTAINER).encode())


@pytest.fixture(scope="module")
def docker() -> Iterator[Docker]:
    with tempfile.TemporaryDirectory() as home, socketserver.UnixStreamServer(f"{home}/socket", _Daemon) as server:
        environment = {"DOCKER_HOST": f"unix://{home}/socket", "DOCKER_CONFIG": home, "DOCKER_API_VERSION": "1.44"}

        def printed(template: str) -> str:
            command = [program("docker"), "container", "inspect", "--format", template, "abc"]
            done = subprocess.run(command, env=environment, capture_output=True, timeout=60, check=False)
            if done.returncode:
                raise Refused(done.stderr.decode())
            return done.stdout.decode(errors="replace").removesuffix("\n")

        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield printed
        server.shutdown()


class Writer:
    """Writes random templates whose values have the right types. A capital word in a form stands for a part of that kind."""

    FORMS = {  # noqa: RUF012
        "TEXT": (
            '(print ANY ANY ANY)', '(println ANY ANY)', '(printf "FORMAT|FORMAT" ANY ANY)', '(printf "FORMAT" ANY ANY)',
            '(ANY | printf "%%FORMAT FORMAT")', '(printf "%[2]v %[1]q %*d" TEXT NUMBER NUMBER)', "(TEXT | lower | upper)",
            "(title TEXT)", "(join LIST TEXT)", "(urlquery TEXT)", "(or TEXT TEXT)", "(and TEXT TEXT TEXT)",
            "(index $.Config.Labels TEXT)", '(slice (print "abc" TEXT) 1 3)', '(truncate (print "abc" TEXT) 2)',
            "(pad TEXT 1 2)", "(index $.Args 2)", "($.Config).Labels.tier", "(print FRACTION FRACTION)",
            '(printf "%f %8.2f %+.1e %g %.3v %d" FRACTION FRACTION FRACTION FRACTION FRACTION FRACTION)',
        ),
        "NUMBER": ("(len TEXT)", "(len LIST)", "(len $.Config.Labels)", '(index "aé" 1)', "(or NUMBER NUMBER)"),
        "TRUTH": (
            "(eq TEXT TEXT TEXT)", "(ne NUMBER NUMBER)", "(lt TEXT TEXT)", "(ge NUMBER NUMBER)", "(le TEXT TEXT)",
            "(gt NUMBER NUMBER)", "(not ANY)", "(eq TRUTH TRUTH)", "(and false (index $.Args 9))",
        ),
        "FRACTION": ("(or FRACTION FRACTION)",),
        "LIST": ("(split TEXT TEXT)", "(slice $.Args 1)", "(slice $.Args 1 3)"),
        "ANY": ("TEXT", "TEXT", "NUMBER", "TRUTH", "LIST", "(and ANY ANY)"),
        "BODY": (
            "BODYBODY", "BODYBODY", "<ANY>", "<ANY | print ANY>", "<if ANY>BODY<end>", "<if ANY>BODY<else>BODY<end>",
            "<if TRUTH>BODY<else if ANY>BODY<else>BODY<end>", "<with ANY><.>BODY<else>BODY<end>",
            "<with $w := ANY><$w><else with ANY><.><end>", "<range LIST><.>BODY<else>BODY<end>",
            "<range $k, $v := $.Config.Labels><$k>=<$v>BODY<end>", "<range $e := LIST><$text = $e>BODY<end><$text>",
            "<range $i, $e := LIST><if eq $i 1><continue><else if TRUTH><break><end><$i>BODY<end>",
            "<range 2><.>BODY<end>", "<$text := TEXT>BODY", "<$text = TEXT>BODY",
        ),
    }  # fmt: skip
    LEAVES = {  # noqa: RUF012
        "TEXT": (
            '""', '"tier"', '" "', '"{{ .Suffix }}"', '`}} "{{`', r'"a\"\\\t\u00e9\x41\101\a"', '"-}}"', '"x_y z-é"',
            "$.Name", "$.Path", "$text", "$.Config.Labels.tier",
        ),
        "NUMBER": ("0", "1", "-7", "+42", "0x1F", "017", "1_000", "'a'", "$.RestartCount"),
        "TRUTH": ("true", "false", "$.Config.Tty", "$.Config.OpenStdin"),
        "LIST": ("$.Args", "$.ExecIDs"),
        "ANY": ("TEXT", "NUMBER", "TRUTH", "$.Config.Labels"),
        "FRACTION": ("1.5", "-0.00001", "2e6", "0.0", "120.0", "123456.789"),
        "BODY": ("", "a", " b ", "\n\t c\n", "} }", "<$text>", "{{/* }} */}}", " {{- /* a */ -}} "),
    }  # fmt: skip

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)

    def template(self) -> str:
        return '{{if true}}{{$text := "t"}}' + self._filled("BODYBODY", 4) + "{{end}}"

    def _filled(self, form: str, depth: int) -> str:
        choice = self._random.choice

        def part(found: re.Match[str]) -> str:
            match found[0]:
                case "<":
                    return choice(("{{", "{{", "{{ ", "{{- ", "{{-\n"))
                case ">":
                    return choice(("}}", "}}", " }}", " -}}"))
                case "FORMAT":
                    flags, width = choice(("", "", "-", "0", "+", " ", "-0")), choice(("", "", "1", "6"))
                    return f"%{flags}{width}{choice(('', '', '.2', '.0'))}{choice('vvvssddqxXtfegbo')}"
            is_leaf = depth <= 0 or self._random.random() < 0.2
            return self._filled(choice((self.LEAVES if is_leaf else self.FORMS)[found[0]]), depth - 1)

        return re.sub("TEXT|FRACTION|NUMBER|TRUTH|LIST|ANY|BODY|FORMAT|[<>]", part, form)


@pytest.mark.parametrize("seed", range(20))
def test_generated_templates_print_the_same(docker: Docker, seed: int) -> None:
    writer = Writer(seed)
    templates = [writer.template() for _ in range(100)]
    theirs = docker(SEPARATOR.join(templates))
    for template, text in zip(templates, theirs.split(SEPARATOR), strict=True):
        assert Template(template).render(CONTAINER) == text, template


@pytest.mark.parametrize(
    "template",
    [
        "{{}}", "{{.Name", "{{end}}", "{{if 1}}", "{{if 1}}{{else}}{{else}}{{end}}", "{{break}}", "{{$a}}", "{{1 2}}",
        "{{if 1}}{{$a := 1}}{{end}}{{$a}}", "{{(1}}", "{{1 | 2}}", "{{.Name 1}}", "{{shout 1}}", '{{"\\q"}}', "{{'ab'}}",
        '{{eq 1 "1"}}', "{{eq 1}}", "{{not 1 2}}", "{{and}}", "{{len 1}}", "{{index .Args 4}}", "{{index .Args -1}}",
        "{{slice .Name 2 1}}", "{{slice .Name 99}}", "{{range .Name}}{{end}}", "{{99999999999999999999}}", "{{printf 1}}",
    ],
)  # fmt: skip
def test_both_refuse_a_wrong_template(docker: Docker, template: str) -> None:
    with pytest.raises(Refused, match="template"):
        docker(template)
    with pytest.raises(InvalidArgument):
        Template(template).render(CONTAINER)
