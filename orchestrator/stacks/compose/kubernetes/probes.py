"""Translates the probes of a container: liveness becomes the health check, and readiness the readiness check.

A `preStop` hook has the same actions.
"""

from urllib.parse import quote

from swarm.rules.feature_levels import GRPC_CHECKS

from orchestrator.stacks.compose.kubernetes.document import Keys
from orchestrator.stacks.compose.kubernetes.environment import Environment
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.nodes import Node

# The defaults of Kubernetes. Times are in seconds.
PERIOD, TIMEOUT, FAILURES, PROGRESS_DEADLINE = 10, 1, 3, 600


def checks(container: Field, pod: Pod, environment: Environment) -> Keys:
    """Translates a container's probes into its health check and its readiness check.

    A startup probe gives the others its time. Without a readiness probe, it takes the place of that."""
    startup, liveness = container["startupProbe"], container["livenessProbe"]
    starting = _delay(startup) + _period(startup) * _failures(startup) if startup else 0
    keys: Keys = {"healthcheck": {"disable": True}}  # Kubernetes ignores the image's
    if liveness:
        url, command = _action(liveness, pod, environment)
        action = {"x-url": url, "test": command and ["CMD", *command]}
        keys["healthcheck"] = liveness.put(
            {
                **action,
                **_timing(liveness),
                "start_period": f"{starting + _delay(liveness)}s",
                "x-delay": _span(max(_delay(startup), _delay(liveness))),
            }
        )
    if readiness := container["readinessProbe"] or startup:
        url, command = _action(readiness, pod, environment)
        delay = _span(max(_delay(startup), _delay(readiness)))
        keys["x-readiness"] = readiness.put({"url": url, "command": command, "delay": delay, **_timing(readiness)})
        deadline = pod.controller["progressDeadlineSeconds"].number(PROGRESS_DEADLINE)
        keys["x-start-timeout"] = f"{max(deadline, starting + _delay(readiness))}s"
    startup["timeoutSeconds"].accept()
    for name in ("exec", "httpGet", "tcpSocket", "grpc"):
        startup[name].accept()
        if startup[name] and startup[name].peek() not in (liveness[name].peek(), readiness[name].peek()):
            startup[name].warn("ignored: the readiness probe alone decides when the container has started")
    return keys


def pre_stop(hook: Field, pod: Pod) -> list[Node]:
    http = hook["httpGet"]
    is_plain = http and not (http["host"] or _has_headers(http) or http["scheme"].peek() == "HTTPS")
    keys = {
        "command": hook["exec"]["command"].texts(),
        "x-url": is_plain and _url(http, _port(http, pod)),
        "x-sleep": _span(hook["sleep"]["seconds"].number()),
    }
    return [hook.put({key: value for key, value in keys.items() if value})] if any(keys.values()) else []


def _span(seconds: int) -> str | None:
    return f"{seconds}s" if seconds else None


def _delay(probe: Field) -> int:
    return probe["initialDelaySeconds"].number()


def _period(probe: Field) -> int:
    return probe["periodSeconds"].number() or PERIOD


def _failures(probe: Field) -> int:
    return probe["failureThreshold"].number() or FAILURES


def _timing(probe: Field) -> Keys:
    timeout = probe["timeoutSeconds"].number() or TIMEOUT
    return {"interval": f"{_period(probe)}s", "timeout": f"{timeout}s", "retries": _failures(probe)}


def _action(probe: Field, pod: Pod, environment: Environment) -> tuple[str, list[str]]:
    """A URL or a command."""
    if probe["exec"]:
        return "", environment.probe(probe["exec"]["command"].required())
    http, grpc = probe["httpGet"], probe["grpc"]
    if not (action := http or probe["tcpSocket"] or grpc):
        probe.refuse("needs exec, httpGet, tcpSocket or grpc")
        return "", []
    port = _port(action, pod)
    action["host"].accept("localhost", "127.0.0.1")
    if action is grpc:
        if pod.document.installed.feature_level() >= GRPC_CHECKS:
            return f"grpc://localhost:{port}/{quote(grpc['service'].text(), safe='')}".removesuffix("/"), []
        action.warn("only the port is checked: finish the swarm's upgrade, and deploy again")
    elif _has_headers(http) or http["scheme"].word("HTTP", "HTTPS") == "HTTPS":
        action.warn("only the port is checked: checks know no HTTPS, or headers other than Host")
    elif http:
        return _url(http, port), []
    return f"tcp://localhost:{port}", []


def _port(action: Field, pod: Pod) -> int:
    if not (port := pod.port(action["port"].required())) and action["port"]:
        action["port"].refuse(f"no container has the port {action['port'].text()[:80]!r}")
    return port


def _has_headers(http: Field) -> bool:
    """Whether the probe sends other headers than Host."""
    return any(str(each["name"].peek()).lower() != "host" for each in http["httpHeaders"].entries())


def _url(http: Field, port: int) -> str:
    http["scheme"].word("HTTP")
    headers = {each["name"].text().lower(): each["value"].text() for each in http["httpHeaders"].entries()}
    path = quote(http["path"].text().removeprefix("/"), safe="/?&=%:@,+;")
    return f"http://{headers.get('host', 'localhost').partition(':')[0]}:{port}/{path}"
