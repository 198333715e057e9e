"""The files that Prometheus needs to watch a swarm through a manager's monitoring port."""

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import MONITORING_SERVER_NAME
from swarm.monitoring.scrapes import MAX_PAGE_MIB, MAX_SAMPLES, SCRAPE_INTERVAL, TASK_TARGETS, TASKS_JOB

RULES = Path(__file__).with_name("rules.yaml")
DASHBOARDS = sorted(Path(__file__).with_name("dashboards").glob("*.json"))
INTERVAL = f"{SCRAPE_INTERVAL}s"  # the rules take rates over a minute
# The names of the swarm's series, of its recorded ones, and of those that Prometheus makes.
_RESERVED = (
    "(.*:)?swarm_.*|ALERTS(_FOR_STATE)?|up"
    "|scrape_(duration_seconds|samples_scraped|samples_post_metric_relabeling|series_added)"
)

type Yaml = dict[str, Any]


def access_by_files(token: str, certificate: str) -> Yaml:
    """The credentials of the monitoring port, by their paths."""
    return _access({"credentials_file": token}, {"ca_file": certificate})


def access_inline(token: str, certificate: str) -> Yaml:
    """The credentials themselves. The Prometheus of Debian 12 is too old for this form."""
    return _access({"credentials": token}, {"ca": certificate})


def _access(token: Yaml, certificate: Yaml) -> Yaml:
    return {
        "authorization": {"type": "Bearer", **token},
        "tls_config": {"server_name": MONITORING_SERVER_NAME, **certificate},
    }


def nodes_job(address: str, access: Yaml) -> Yaml:
    """Scrapes every manager and agent at `address` (HOST:PORT)."""
    return _job("swarm", f"https://{address}/sd/nodes", access)


def tasks_job(address: str, access: Yaml) -> Yaml:
    """Scrapes the tasks that have the label `prometheus.port` at `address`. Their pages are not trusted."""
    return {
        **_job(TASKS_JOB, f"https://{address}{TASK_TARGETS}", access),
        "honor_labels": False,
        "honor_timestamps": False,
        "sample_limit": MAX_SAMPLES,
        "body_size_limit": f"{MAX_PAGE_MIB}MB",
        "metric_relabel_configs": [{"source_labels": ["__name__"], "regex": _RESERVED, "action": "drop"}],
    }


def _job(name: str, url: str, access: Yaml) -> Yaml:
    discovery = {"url": url, "refresh_interval": INTERVAL, **access}
    return {"job_name": name, "scrape_interval": INTERVAL, "http_sd_configs": [discovery], "scheme": "https", **access}


def prometheus_file(*jobs: Yaml, alertmanagers: Sequence[str] = ()) -> str:
    """A whole configuration. The rules must be in its directory. Raises InvalidArgument for a wrong URL."""
    return as_yaml(
        {
            "global": {"evaluation_interval": INTERVAL},
            "rule_files": [RULES.name],
            **alerting(alertmanagers),
            "scrape_configs": list(jobs),
        }
    )


def alerting(urls: Sequence[str]) -> Yaml:
    """The part of a configuration that names the Alertmanagers. Raises InvalidArgument."""
    return {"alerting": {"alertmanagers": list(map(_alertmanager, urls))}} if urls else {}


def _alertmanager(url: str) -> Yaml:
    with suppress(ValueError):
        parts = urlsplit(url)
        if re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w./~-]*)?", url, re.ASCII) and parts.hostname and parts.port != 0:
            return {
                "scheme": parts.scheme,
                "path_prefix": parts.path or "/",
                "static_configs": [{"targets": [parts.netloc]}],
            }
    raise InvalidArgument(  # without the URL, which may hold a password
        "--alertmanager: write http://HOST[:PORT][/PATH] or https://…, without a user, a password or a query"
    )


def outside_files(address: str, token: str, certificate: str) -> dict[str, str]:
    """All files for a Prometheus and a Grafana outside the swarm, by their relative paths."""
    return {
        "prometheus.yml": prometheus_file(nodes_job(address, access_by_files("token", "certificate.pem"))),
        "token": f"{token}\n",
        "certificate.pem": certificate,
        **{str(path.relative_to(RULES.parent)): path.read_text("utf-8") for path in (RULES, *DASHBOARDS)},
    }


class _Dumper(yaml.SafeDumper):
    """Writes YAML that users can edit: without anchors, and with texts of several lines as blocks."""

    def ignore_aliases(self, data: Any) -> bool:
        return True

    def represent_scalar(self, tag: str, value: Any, style: str | None = None) -> yaml.ScalarNode:
        return super().represent_scalar(tag, value, "|" if "\n" in value else style)


def as_yaml(document: Yaml) -> str:
    return yaml.dump(document, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120)
