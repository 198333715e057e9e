"""The Compose file of the monitoring stack. It holds all settings, and no credential.

Prometheus and Grafana have no passwords. So they publish no port, join only their own network, and their routes need a login.
"""

from collections.abc import Mapping, Sequence
from hashlib import sha256
from itertools import zip_longest
from pathlib import PurePosixPath
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import HOST_GATEWAY, MONITORING_PORT, MONITORING_STACK, PROMETHEUS_PORT
from swarm.specs.https.routes import ADMINS, parse_route, show_route

from orchestrator.monitoring import settings
from orchestrator.monitoring.settings import Yaml, as_yaml

NETWORK = MONITORING_STACK
TOKEN, CERTIFICATE = f"{MONITORING_STACK}-token", f"{MONITORING_STACK}-certificate"  # secrets
ALERTMANAGERS_LABEL = "swarm.alertmanagers"  # of the service: their URLs, for `monitoring config`
FILES_LABEL = "swarm.monitoring-files"  # of each service: the digest of its configs before any user changed them
_RETENTION = "--storage.tsdb.retention"
# Prometheus shares its disk with a manager. Version 3.13 prefers keys in its file, but 2.42 and 3.5 refuse those.
RETENTION = (f"{_RETENTION}.time=15d", f"{_RETENTION}.size=2GB")
# The digests of Prometheus's and Grafana's files in the release of feature level 10, which set no `FILES_LABEL`.
_UNLABELLED_DEFAULTS = ("sha256:b812ba50fc970c7d", "sha256:b0e302ad03cf149c")


class Program(NamedTuple):
    """A service of the stack."""

    name: str
    port: int
    image: str
    route: str = ""

    @property
    def service(self) -> str:
        return f"{MONITORING_STACK}_{self.name}"

    def chosen(self, image: str, domain: str, flag: str) -> Program:
        """The program with the user's image and route.

        The route gets a login unless it has a password. Raises InvalidArgument."""
        if not domain:
            return self._replace(image=image)
        route = parse_route(domain, flag)
        if route.path or route.redirect or route.port or route.domain.startswith("*"):
            raise InvalidArgument(f"{flag} {domain!r}: write a domain without a wildcard, path, port or redirect")
        route.port = self.port
        if not route.HasField("basic_auth"):
            route.login = route.login or ADMINS
        return self._replace(image=image, route=show_route(route))


PROMETHEUS = Program("prometheus", PROMETHEUS_PORT, "docker.io/prom/prometheus:v3.13.5")
GRAFANA = Program("grafana", 3000, "docker.io/grafana/grafana:12.4.16")


def retention_of(arguments: Sequence[str]) -> Sequence[str]:
    """The arguments of Prometheus that say how long it keeps metrics, as `--flag=value`. The defaults if none does."""
    found = [
        word if "=" in word else f"{word}={following}"
        for word, following in zip_longest(arguments, arguments[1:], fillvalue="")
        if word.startswith(_RETENTION)
    ]
    return found or RETENTION


def compose_file(
    prometheus: Program,
    grafana: Program | None,
    alertmanagers: Sequence[str] = (),
    retention: Sequence[str] = RETENTION,
) -> str:
    """The Compose file of the monitoring stack. Raises InvalidArgument."""
    model: Yaml = {
        "name": MONITORING_STACK,
        "services": {},
        "networks": {"default": {"name": NETWORK}},
        "volumes": {},
        "secrets": {name: {"external": True} for name in (TOKEN, CERTIFICATE)},
        "configs": {},
    }
    keys = _prometheus(prometheus, alertmanagers, retention)
    _add(model, prometheus, "/prometheus", keys, _prometheus_files(alertmanagers))
    if grafana is not None:
        _add(model, grafana, "/var/lib/grafana", _grafana(grafana), _grafana_files())
    return f"# `swarmctl monitoring enable` creates the external secrets.\n{as_yaml(model)}".replace("$", "$$")


def are_defaults(files: Mapping[str, bytes], labels: Mapping[str, str]) -> bool:
    """Whether no user has changed the files of the service with these labels. `files` has the contents by path."""
    if FILES_LABEL in labels:
        return _digest_of(files) == labels[FILES_LABEL]
    alerting = as_yaml(settings.alerting(labels.get(ALERTMANAGERS_LABEL, "").split())).encode()
    return _digest_of({path: text.replace(alerting, b"") for path, text in files.items()}) in _UNLABELLED_DEFAULTS


def _digest_of(files: Mapping[str, bytes]) -> str:
    return f"sha256:{sha256(repr(sorted(files.items())).encode()).hexdigest()[:16]}"


def _add(model: Yaml, program: Program, data: str, keys: Yaml, files: Mapping[str, str]) -> None:
    """Adds a service with a volume at `data`, and a config for each of `files`, which has the contents by path."""
    names = {path: PurePosixPath(path).stem for path in files}
    deploy, digest = keys.get("deploy", {}), _digest_of({path: text.encode() for path, text in files.items()})
    model["services"][program.name] = {
        "image": program.image,
        **keys,
        "deploy": {**deploy, "labels": {**deploy.get("labels", {}), FILES_LABEL: digest}},
        **({"x-domains": [program.route]} if program.route else {}),
        "volumes": [f"{program.name}:{data}"],
        "configs": [{"source": name, "target": path} for path, name in names.items()],
        "cap_drop": ["ALL"],
    }
    model["volumes"][program.name] = {}
    model["configs"] |= {name: {"content": files[path]} for path, name in names.items()}


def _prometheus(program: Program, alertmanagers: Sequence[str], retention: Sequence[str]) -> Yaml:
    labels = {"labels": {ALERTMANAGERS_LABEL: " ".join(alertmanagers)}} if alertmanagers else {}
    return {
        "command": [
            "--config.file=/etc/prometheus/prometheus.yml",
            "--storage.tsdb.path=/prometheus",
            *retention,
            *([f"--web.external-url={_url(program)}"] if program.route else []),
        ],
        "extra_hosts": [f"manager={HOST_GATEWAY}"],
        "deploy": {"placement": {"constraints": ["node.role == manager"]}, **labels},
        "secrets": [TOKEN, CERTIFICATE],
    }


def _prometheus_files(alertmanagers: Sequence[str]) -> dict[str, str]:
    address = f"manager:{MONITORING_PORT}"
    access = settings.access_by_files(f"/run/secrets/{TOKEN}", f"/run/secrets/{CERTIFICATE}")
    jobs = settings.nodes_job(address, access), settings.tasks_job(address, access)
    return {
        "/etc/prometheus/prometheus.yml": settings.prometheus_file(*jobs, alertmanagers=alertmanagers),
        f"/etc/prometheus/{settings.RULES.name}": settings.RULES.read_text("utf-8"),
    }


def _grafana(program: Program) -> Yaml:
    return {
        "environment": {
            "GF_AUTH_ANONYMOUS_ENABLED": "true",
            "GF_AUTH_ANONYMOUS_ORG_ROLE": "Viewer",
            "GF_AUTH_BASIC_ENABLED": "false",  # this and the next line disable the account admin/admin
            "GF_AUTH_DISABLE_LOGIN_FORM": "true",
            "GF_ANALYTICS_REPORTING_ENABLED": "false",
            "GF_PLUGINS_PREINSTALL_DISABLED": "true",  # it would download plugins that no version pins
            "GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH": "/etc/grafana/dashboards/cluster.json",
            **({"GF_SERVER_ROOT_URL": _url(program)} if program.route else {}),
        }
    }


def _grafana_files() -> dict[str, str]:
    url = f"http://{PROMETHEUS.service}:{PROMETHEUS.port}"
    source = {"name": "Prometheus", "type": "prometheus", "access": "proxy", "url": url, "isDefault": True}
    provider = {"name": "swarm", "type": "file", "options": {"path": "/etc/grafana/dashboards"}}
    return {
        "/etc/grafana/provisioning/datasources/datasources.yaml": as_yaml({"apiVersion": 1, "datasources": [source]}),
        "/etc/grafana/provisioning/dashboards/dashboards.yaml": as_yaml({"apiVersion": 1, "providers": [provider]}),
        **{f"/etc/grafana/dashboards/{path.name}": path.read_text("utf-8") for path in settings.DASHBOARDS},
    }


def _url(program: Program) -> str:
    return f"https://{parse_route(program.route).domain}/"
