"""Kubernetes manifests run on a swarm: the parts of a pod, and the chart compose-examples/helm from the real Helm."""

import subprocess
from pathlib import Path

from tests.support.lab import TestLab
from tests.support.labs.projects import stack
from tests.support.programs import program
from tests.support.waiting import eventually

# The main container is ready only if its sidecar serves the file of its init container.
PODS = """
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: peer}
spec:
  replicas: 2
  serviceName: peers
  template:
    metadata: {labels: {app: peer}}
    spec:
      terminationGracePeriodSeconds: 0
      securityContext: {runAsUser: 1000, fsGroup: 2000}
      nodeSelector: {kubernetes.io/hostname: w1}
      initContainers:
        - name: write
          image: setup
          command: [sh, -c, 'echo $(NAME) $(WORD) $ADDRESS | tee /out/index.html']
          env:
            - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: WORD, valueFrom: {secretKeyRef: {name: words, key: first}}}
          volumeMounts: [{name: shared, mountPath: /out, subPath: site}]
      containers:
        - name: main
          image: web
          command: [busybox, sleep, "1000"]
          readinessProbe: {httpGet: {port: http}, timeoutSeconds: 20}
          volumeMounts: [{name: shared, mountPath: /page, subPath: site/index.html}]
        - name: server
          image: web
          command: [busybox, httpd, -f, -p, "8000", -h, /in/site]
          ports: [{name: http, containerPort: 8000}]
          volumeMounts: [{name: shared, mountPath: /in}]
      volumes: [{name: shared, emptyDir: {}}]
---
{apiVersion: v1, kind: Secret, metadata: {name: words}, stringData: {first: sesame}}
---
{apiVersion: v1, kind: Service, metadata: {name: peers}, spec: {clusterIP: None, selector: {app: peer}}}
---
{apiVersion: v1, kind: Service, metadata: {name: site}, spec: {selector: {app: peer}, ports: [{port: 80, targetPort: http}]}}
"""


def test_the_containers_of_a_pod_share_files_and_services_lead_to_them(lab: TestLab) -> None:
    lab.import_busybox("setup", "sh", "tee")
    try:
        stack(lab, "deploy", PODS)
        task = lab.running("kube_peer")[0].id
        addresses = [lab.resolve(task, f"peer-{index}.peers.default.svc.cluster.local")[0] for index in range(2)]
        pages = {f"peer-{index} sesame {address}" for index, address in enumerate(addresses)}
        assert lab.inside(task, "cat", "/page").strip() in pages
        assert lab.inside(task, "stat", "-c", "%u:%g", "/page").strip() == "1000:2000"
        eventually(lambda: sorted(lab.resolve(task, "peers")) == sorted(addresses))
        (site,) = lab.resolve(task, "site.default.svc")
        eventually(lambda: pages <= set(lab.fetch_inside(task, *[f"http://{site}/"] * 2).splitlines()))
        assert set(lab.swarmctl("service", "logs", "--raw", "kube_peer").splitlines()) == pages
        assert stack(lab, "diff", PODS).stdout.strip() == "No difference"
    finally:
        lab.run("stack", "rm", "kube", timeout=180)
    eventually(lambda: not list((lab.host("w1").state_directory / "volumes").glob("*.shared-*")))


def test_a_chart_serves_updates_and_keeps_its_data(lab: TestLab, examples: Path, tmp_path: Path) -> None:
    def chart(*values: str) -> str:
        command = [program("helm", "helm"), "template", examples / "helm", f"--set={','.join(('replicas=1', *values))}"]
        return subprocess.check_output(command, text=True, timeout=120, env={"HOME": str(tmp_path)})

    def shows(text: str) -> None:
        eventually(lambda: lab.get("m1", 30080, "/ready", timeout=20).strip() == text)

    try:
        assert "ignored, and harmless: storage" in stack(lab, "deploy", chart()).stderr
        shows("Hello, visitor 0")
        assert lab.get("m1", 30080, "/", timeout=60).strip() == "Hello, visitor 1"
        assert stack(lab, "diff", stack(lab, "config", chart()).stdout).stdout.strip() == "No difference"

        stack(lab, "deploy", chart("greeting=Welcome"))
        shows("Welcome, visitor 1")
        lab.swarmctl("stack", "rollback", "kube", timeout=300)
        lab.swarmctl("service", "update", "--force", "kube_db", timeout=300)
        shows("Hello, visitor 1")

        changed = lab.run("stack", "deploy", "--detach", "-c", "-", "kube", stdin=chart("password=other"))
        assert "the content of kube_db.password changes" in changed.stderr
    finally:
        lab.run("stack", "rm", "kube", timeout=180)
