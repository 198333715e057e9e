"""What Kubernetes does around a pod's containers: variables, delays, hooks, the check of the user, and the node of a volume."""

from pathlib import Path

from tests.support.lab import TestLab
from tests.support.waiting import eventually

# Each container writes to one journal, on a local volume of w1.
VOLUME = """
apiVersion: v1
kind: PersistentVolume
metadata: {name: journal}
spec:
  local: {path: DIRECTORY}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [w1]}]}]}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: journal}, spec: {volumeName: journal}}
---
{apiVersion: v1, kind: Service, metadata: {name: site}, spec: {selector: {app: web}, ports: [{port: 81, targetPort: 80}]}}
"""
WEB = """
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
    - name: web
      image: web
      command: [sh, -c]
      args:
        - |
          trap "echo signal >>/j/log; exit" TERM
          echo web VERSION >>/j/log
          busybox httpd -f -vv -h /www 2>>/j/requests & wait
      readinessProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 3, timeoutSeconds: 20}
      lifecycle:
        stopSignal: SIGTERM
        preStop: {exec: {command: [sh, -c, 'echo pre-stop >>/j/log']}, httpGet: {port: 80, path: /quit}, sleep: {seconds: 1}}
      volumeMounts: [{name: journal, mountPath: /j}]
  volumes: [{name: journal, persistentVolumeClaim: {claimName: journal}}]
"""
HOOK = """
---
apiVersion: v1
kind: Pod
metadata: {name: NAME, annotations: {helm.sh/hook: "PHASES", helm.sh/hook-weight: "WEIGHT"}}
spec:
  restartPolicy: Never
  containers:
    - name: job
      image: web
      command: [sh, -c, 'CHECK && echo NAME VERSION >>/j/log']
      volumeMounts: [{name: j, mountPath: /j}]
  volumes: [{name: j, persistentVolumeClaim: {claimName: journal}}]
"""
CALL = "busybox wget -q -O- http://$(SITE_SERVICE_HOST):$SITE_SERVICE_PORT/"
HOOKS = (
    ("seed", "post-install", "2", CALL),
    ("tables", "post-install,pre-upgrade", "1", CALL),
    ("keys", "pre-install", "0", "true"),
)
ROOT = """
apiVersion: v1
kind: Pod
metadata: {name: root}
spec: {restartPolicy: Never, securityContext: {runAsNonRoot: true}, containers: [{name: root, image: web, command: [id]}]}
"""


def test_a_pod_starts_and_stops_as_in_kubernetes(lab: TestLab) -> None:
    directory: Path = lab.host("w1").state_directory / "journal"

    def deploy(version: str) -> list[str]:
        """Returns the new lines of the journal."""
        text = VOLUME.replace("DIRECTORY", str(directory)) + WEB
        for name, phases, weight, check in HOOKS:
            text += (
                HOOK.replace("NAME", name).replace("PHASES", phases).replace("WEIGHT", weight).replace("CHECK", check)
            )
        done = lab.run("stack", "deploy", "-q", "-c", "-", "life", stdin=text.replace("VERSION", version), timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr
        lines = (directory / "log").read_text().splitlines()
        (directory / "log").write_text("")
        return lines

    try:
        assert deploy("A") == ["keys A", "web A", "tables A", "seed A"]
        assert [task.node for task in lab.running("life_web")] == ["w1"]
        assert deploy("A") == []
        assert deploy("B") == ["tables B", "pre-stop", "signal", "web B"]
        eventually(lambda: "/quit" in (directory / "requests").read_text())

        refused = lab.run("stack", "deploy", "-q", "-c", "-", "life", stdin=ROOT, timeout=300)
        assert refused.returncode == 7 and "would run as root" in " ".join(refused.stderr.split())
    finally:
        lab.run("stack", "rm", "life", timeout=180)
