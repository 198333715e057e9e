"""The files of the small stacks. Each release builds a new image.

`blog` has a web service with a domain, a worker, and a migration job that logs to a directory outside the lab.
`ledger` has the writer, which appends to a file in a volume with a copy and failover. `album` has a module of its own.
"""

import shutil
from pathlib import Path

from orchestrator.lab.quickstart import BUSYBOX
from tests.soak import album
from tests.soak.facts import Migration
from tests.soak.plan import ALBUM, BLOG, LEDGER, Change

DOMAIN = "blog.localhost"
# The writer's names. With a common port, the handover of the port would hide a missing handover of the volume.
WRITER_PORTS = {"books": 8081, "journal": 8082}
VOLUME = f"{LEDGER}_data"
CONTAINERS = ["album", "web", "web", "worker", "writer"]  # the roles that run in a converged swarm

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "-s", "/bin"]
COPY root/ /
"""
# `observing` finds the containers by their commands: sh /start LAB ROLE VERSION.
# A release may fail if its image is away for the whole start timeout, and a busy machine prolongs the faults.
COMPOSE = {
    BLOG: """
x-app: &app
  image: blog
  build: .
  environment: {{NODE: "{{{{.Node.Hostname}}}}"}}
x-periods: &periods {{update_config: {{monitor: 3s}}, rollback_config: {{monitor: 1s}}}}
services:
  migrate:
    <<: *app
    command: [sh, /start, {lab}, migrate, {version}]
    volumes: ["{outside}:/outside"]
  web:
    <<: *app
    command: [sh, /start, {lab}, web, {version}]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    x-domains: ["{domain},port=80"]
    x-start-timeout: 5m
    deploy: {{<<: *periods, replicas: 2}}
  worker:
    <<: *app
    command: [sh, /start, {lab}, worker, {version}]
    x-start-timeout: 5m
    deploy: *periods
""",
    LEDGER: """
services:
  {writer}:
    image: ledger
    build: .
    command: [sh, /start, {lab}, writer, {version}]
    environment: {{NODE: "{{{{.Node.Hostname}}}}"}}
    ports: ["{port}:80"]
    volumes: ["data:/data"]
    x-start-timeout: 5m
    deploy: {{update_config: {{monitor: 3s}}, rollback_config: {{monitor: 1s}}}}
volumes:
  data: {{x-copies: {{count: 1, every: 10s, failover: 30s}}}}
""",
}
# The writer stops slowly, like a database. So a successor that does not wait for it is seen.
START = """role=$2 version=$3
trap '[ $role != writer ] || sleep 2; exit 143' TERM
if [ $role = migrate ]; then
    echo "$version $NODE began" >> /outside/migrations
    sleep 1
    while [ -e /outside/hold ]; do sleep 1; done
    echo "$version $NODE ended" >> /outside/migrations
fi
if grep -qx $role /broken; then echo "$role is broken"; exit 3; fi
case $role in
    migrate) exit ;;
    worker) sleep 1d & ;;
    *) httpd -f -p 80 -h /www & ;;
esac
wait
"""
CGI = "#!/bin/sh\necho Content-Type: text/plain\necho\n"
APPEND = """echo "<$QUERY_STRING>" | dd of=/data/rows oflag=append conv=notrunc,fsync 2>/dev/null &&
    echo "stored $NODE $(cat /www/index.html)"
"""
READ = 'cat /data/rows; echo "end $NODE"\n'


class Projects:
    def __init__(self, directory: Path, lab: str) -> None:
        self._directory, self._lab = directory, lab
        self._outside = directory / "outside"
        self._outside.mkdir()
        (self._outside / "migrations").touch()
        self._backups = directory / "album-backups"
        self._backups.mkdir()
        self.hold = self._outside / "hold"  # migrations continue to run while this file exists

    def deployment(self, stack: str, version: str, change: Change, writer: str) -> tuple[str, ...]:
        """Writes the stack's files, and returns the arguments that deploy them."""
        project = self._directory / stack
        flaw = {Change.FAILED_MIGRATION: "migrate", Change.BAD_SETTING: "setting"}.get(change, "web\nwriter\nalbum")
        files = self._of_album(version) if stack == ALBUM else self._of_busybox(stack, version, writer)
        files["root/broken"] = flaw if change.is_bad else ""
        for name, text in files.items():
            (project / name).parent.mkdir(parents=True, exist_ok=True)
            (project / name).write_text(text)
            (project / name).chmod(0o755)
        shutil.copy(BUSYBOX, project / "busybox")
        return "stack", "deploy", "--prune", "-c", str(project / "compose.yaml"), stack

    def _of_busybox(self, stack: str, version: str, writer: str) -> dict[str, str]:
        settings = {"lab": self._lab, "outside": self._outside, "domain": DOMAIN, "port": WRITER_PORTS[writer]}
        return {
            "compose.yaml": COMPOSE[stack].format(version=version, writer=writer, **settings),
            "Dockerfile": DOCKERFILE,
            "root/start": START,
            "root/www/index.html": version,
            "root/www/cgi-bin/append": CGI + APPEND,
            "root/www/cgi-bin/read": CGI + READ,
        }

    def _of_album(self, version: str) -> dict[str, str]:
        settings = {"lab": self._lab, "backups": self._backups, "secret": album.SECRET, "domain": album.DOMAIN}
        return {
            "compose.yaml": album.COMPOSE.format(version=version, **settings),
            "Dockerfile": album.DOCKERFILE,
            "root/start": album.START,
            "root/album.py": album.PROGRAM,
            "root/version": version,
        }

    def migrations(self, *versions: str) -> list[Migration]:
        """What the migrations of these versions have logged."""
        lines = map(str.split, (self._outside / "migrations").read_text().splitlines())
        return [Migration(version, node, word == "ended") for version, node, word in lines if version in versions]
