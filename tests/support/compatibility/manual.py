"""Turns the pages of a release's manual into scripts that can run in a lab.

A script first creates what its page takes for granted, such as the service `web`. Many lines still fail, because they need
a server or a file. Those fail with the release too, and so they do not count.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.manual import BLOCK, COMMENT, PRINTED_ADVICE

# One image of busybox stands in for all of these.
IMAGES = ("web", "web:2", "api", "app", "shop:2", "nginx", "nginx:1.27", "redis", "postgres:17", "alpine", "busybox")
SERVER = """-c 'EXPOSE 80' -c 'CMD ["/bin/sh", "-c", "trap exit TERM; httpd -f -p 80 & wait"]'"""
# Both swarms must choose the same node, because `docker ps` and volumes belong to one.
_DEPLOY = (
    "{update_config: {monitor: 0s}, rollback_config: {monitor: 0s}, placement: {constraints: [node.role==manager]}}"
)
FILES = {
    "compose.yaml": f"""
version: "3.9"
services:
  web: {{image: web, ports: ["8099:80"], environment: [V], deploy: {_DEPLOY}}}
  db: {{image: "postgres:17", volumes: ["data:/data"], deploy: {_DEPLOY}}}
volumes: {{data: }}
""",
    "Dockerfile": "FROM busybox\nCOPY Dockerfile /\n",
}
_CREATE = "swarmctl service create --update-monitor 0s --rollback-monitor 0s --name"
# What a page may take for granted, by the pattern of its name.
GIVEN = {
    "vault": "echo RESTIC_PASSWORD=sesame | swarmctl secret create vault -",
    "db_password": "echo sesame | swarmctl secret create db_password -",
    "data": "swarmctl volume create data",
    "web": f"{_CREATE} web --publish 8098:80 web",
    "db": f"{_CREATE} db --mount source=data,target=/data postgres:17",
    "shop": f"{_CREATE} shop web",
    r"(stack \S+ .*shop|shop_\w+)": "for v in 1 2; do V=$v swarmctl stack deploy -c compose.yaml shop; done",
}
# What removes the objects of a page, by a word of the commands that create them.
_REMOVE_ALL = "swarmctl {0} ls -q | xargs -r swarmctl {0} rm"
CLEAN_UP = {
    "swarm update --backup-to": "swarmctl swarm update --backup-to none",
    "stack": _REMOVE_ALL.format("stack"),
    "service": _REMOVE_ALL.format("service"),
    "run -d": "swarmctl ps -aq | xargs -r swarmctl rm -f",
    "secret": _REMOVE_ALL.format("secret"),
    "config ": _REMOVE_ALL.format("config"),
    "network": "swarmctl network prune -f",
    "stack|volume|mount": _REMOVE_ALL.format("volume"),
    "trust": _REMOVE_ALL.format("trust"),
    "user": _REMOVE_ALL.format("user"),
    "team": _REMOVE_ALL.format("team"),
    "drain|availability": "for node in m1 w1 w2; do swarmctl node update --availability active $node; done",
}
# The commands that run. The others change this machine, need ssh, take the swarm apart, or do not end.
_RUNS = re.compile(
    r"(service|stack|secret|config|network|volume|image|route|team|user|cert|trust|source|registry|container|audit|"
    r"run|ps|logs|exec|cp|stop|start|rm|top|status|info|version|events|stats|doctor|build|"
    r"node (ls|ps|inspect|update|drain)|system (df|prune|info)|monitoring (config|scrape-config)|"
    r"swarm (update|inspect|join-token|unlock-key|recommended|snapshot (save|inspect)))\b"
)
_FLAGS_THAT_DO_NOT_RUN = re.compile(
    r"--follow|(logs|events|tail) .*-f\b|stats(?!.*--no-stream)|&$|--full|--firewall|--allow-from|--autolock|"
    r"--default-registry|--proxy-address|--dispatcher-heartbeat|--role manager|--privileged|/make"
)
_CALL = re.compile(
    r"(?:^|[|(] ?|xargs (?:-\w \w+ )?)(?:\w+=\S+ )*(?:swarmctl|docker) (?:--node \w+ )?(\S+(?: \S+){0,2})"
)
_ABSOLUTE_PATH = re.compile(
    r"(?<![\w/.~*$}-])(?<!https:)(?<!http:)/(?=(srv|mnt|etc|var|root|home|opt|run|tmp|usr|backups?)\b)"
)
_READS = re.compile(
    r"^swarmctl ((\w+ )?(ls|ps|services|history|df|usage|stats)|status|info|version|events|audit)\b(?!.*[|>])"
)
_INPUT_FILE = re.compile(r"[\w-]+\.(?:txt|conf|sql)\b")


@dataclass(frozen=True)
class Script:
    page: str
    lines: list[str]

    @property
    def files(self) -> dict[str, str]:
        return dict.fromkeys(_INPUT_FILE.findall(" ".join(self.lines)), "RESTIC_PASSWORD=sesame\n") | FILES

    @property
    def clean_up(self) -> list[str]:
        return [line for word, line in CLEAN_UP.items() if re.search(word, " ".join(self.lines))]


def scripts_of(root: Path) -> list[Script]:
    pages = [root / "README.md", *sorted(root.glob("docs/**/*.md")), *sorted(root.glob("compose-examples/*/README.md"))]
    found = {str(page.relative_to(root)): _from_one_node(list(_lines(page.read_text()))) for page in pages}
    return [
        Script(page, [*(() if page.startswith("compose-examples") else _given(lines)), *_with_json(lines)])
        for page, lines in found.items()
        if lines
    ]


def _from_one_node(lines: list[str]) -> list[str]:
    """If a page removes what a move has left on w1, its services must start there in both swarms."""
    if "swarmctl volume rm --node w1 data" not in lines:
        return lines
    pinned = []
    for line in lines:
        if line.startswith("swarmctl service create"):
            pinned += [_set_other_nodes("pause"), line, _set_other_nodes("active")]
        else:
            pinned.append(line)
    return pinned


def _set_other_nodes(availability: str) -> str:
    return f"for node in m1 w2; do swarmctl node update --availability {availability} $node; done"


def survey(root: Path) -> Script:
    """Lists and inspects each kind of object that the release's reference has."""
    kinds = [name.removesuffix(" ls") for name in flags_by_command(root) if re.fullmatch(r"\w+ ls", name)]
    lines = [*GIVEN.values(), "swarmctl run -d --name box web", "swarmctl config create file compose.yaml"]
    lines += [
        "swarmctl team create survey",
        "swarmctl user create --admin survey",
        "swarmctl cert issue -o survey survey",
    ]
    reads = ["status", "info", "version", "system df", "service ps web", "service history web", "stack history shop"]
    reads += [
        "stack services shop",
        "stack ps shop",
        "node ps m1 w1 w2",
        "events --since 1h",
        "audit",
        "stats --no-stream",
    ]
    for kind in sorted(set(kinds) - {"lab", "context"}):
        reads.append(f"{kind} ls")
        lines.append(f"swarmctl {kind} ls -q | xargs swarmctl {kind} inspect")
    return Script("survey", [*lines, *_with_json([f"swarmctl {read}" for read in reads])])


def flags_by_command(root: Path) -> dict[str, set[str]]:
    """All commands in the release's reference, with their short and long flags."""
    found, page = {}, (root / "docs/reference/commands.md").read_text()
    for name, text in re.findall(r"^#+ swarmctl ([\w -]+)\n(.*?)(?=^#|\Z)", page, re.MULTILINE | re.DOTALL):
        cells = re.findall(r"^\| `(-[^`]*)`", text, re.MULTILINE)
        shared = re.findall(r"^Flags as in .*?: (.*)", text, re.MULTILINE)
        found[name] = set(re.findall(r"(?<![^\s`/])--?\w[\w-]*", " ".join(cells + shared)))
    return found


def _lines(page: str) -> Iterator[str]:
    """The commands of a page that may run. They get no terminal, and their absolute paths lead into the working directory."""
    for block in BLOCK.findall(page):
        lines = [line.strip() for line in PRINTED_ADVICE.sub("", block).replace("\\\n", " ").splitlines()]
        prompted = [line[2:] for line in lines if line.startswith("$ ")]  # the other lines of such a block are output
        for line in (COMMENT.sub("", each).strip() for each in prompted or lines):
            calls = _CALL.findall(line)
            if calls and all(map(_RUNS.match, calls)) and not _FLAGS_THAT_DO_NOT_RUN.search(line):
                yield _ABSOLUTE_PATH.sub("$HOME/", line).replace(" -it ", " -i ")


def _given(lines: list[str]) -> list[str]:
    text = "\n".join(lines)
    return [
        line
        for name, line in GIVEN.items()
        if re.search(
            rf"^(?!.*\b(create|build|push|run -d)\b).* {name}( |$)|--(backup-)?secret {name}\b", text, re.MULTILINE
        )
        and not re.search(rf"(--name|(secret|volume) create.*) {name}( |$)", text, re.MULTILINE)
    ]


def _with_json(lines: list[str]) -> Iterator[str]:
    for line in lines:
        yield line
        if _READS.match(line) and "--format" not in line:
            yield from (f"{line} --format {form}" for form in ("json", "full"))
