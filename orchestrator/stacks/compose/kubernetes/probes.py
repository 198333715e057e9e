"""Translates the probes of a container: liveness becomes the health check, and readiness the readiness check."""

from __future__ import annotations

from urllib.parse import quote

from orchestrator.stacks.compose.kubernetes.document import Keys
from orchestrator.stacks.compose.kubernetes.environment import Environment
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.pods import Pod

# The defaults of Kubernetes. Times are in seconds.
PERIOD, TIMEOUT, FAILURES, PROGRESS_DEADLINE = 10, 1, 3, 600


def checks(container: Field, pod: Pod, environment: Environment) -> Keys:
    """A startup probe gives the others its time. Without a readiness probe, it takes the place of that."""
    startup, liveness = container["startupProbe"], container["livenessProbe"]
    starting = _delay(startup) + _period(startup) * _failures(startup) if startup else 0
    keys: Keys = {"healthcheck": {"disable": True}}  # Kubernetes ignores the image's
    if liveness:
        url, command = _action(liveness, pod, environment)
        action = {"x-url": url, "test": command and ["CMD", *command]}
        keys["healthcheck"] = liveness.put(
            {**action, **_timing(liveness), "start_period": f"{starting + _delay(liveness)}s"}
        )
    if readiness := container["readinessProbe"] or startup:
        url, command = _action(readiness, pod, environment)
        keys["x-readiness"] = readiness.put({"url": url, "command": command, **_timing(readiness)})
        deadline = pod.controller["progressDeadlineSeconds"].number(PROGRESS_DEADLINE)
        keys["x-start-timeout"] = f"{max(deadline, starting + _delay(readiness))}s"
    for name, field in startup.pairs().items():
        field.accept(liveness[name].peek(), readiness[name].peek())
    return keys


def _delay(probe: Field) -> int:
    return probe["initialDelaySeconds"].number()


def _period(probe: Field) -> int:
    return probe["periodSeconds"].number() or PERIOD


def _failures(probe: Field) -> int:
    return probe["failureThreshold"].number() or FAILURES


def _timing(probe: Field) -> Keys:
    probe["successThreshold"].accept("1")
    timeout = probe["timeoutSeconds"].number() or TIMEOUT
    return {"interval": f"{_period(probe)}s", "timeout": f"{timeout}s", "retries": _failures(probe)}


def _action(probe: Field, pod: Pod, environment: Environment) -> tuple[str, list[str]]:
    """A URL or a command."""
    if probe["exec"]:
        return "", environment.probe(probe["exec"]["command"].required())
    http = probe["httpGet"]
    if not (action := http or probe["tcpSocket"] or probe["grpc"]):
        probe.refuse("needs exec, httpGet, tcpSocket or grpc")
        return "", []
    if not (port := pod.port(action["port"].required())) and action["port"]:
        action["port"].refuse(f"no container has the port {action['port'].text()[:80]!r}")
    action["host"].accept("localhost", "127.0.0.1")
    headers = {each["name"].text().lower(): each["value"].text() for each in http["httpHeaders"].entries()}
    host = headers.pop("host", "localhost").partition(":")[0]
    if probe["grpc"] or headers or http["scheme"].word("HTTP", "HTTPS") == "HTTPS":
        action.warn("only the port is checked: checks know no gRPC, HTTPS, or headers other than Host")
    elif http:
        path = quote(http["path"].text().removeprefix("/"), safe="/?&=%:@,+;")
        return f"http://{host}:{port}/{path}", []
    return f"tcp://localhost:{port}", []
