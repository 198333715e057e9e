"""Privileged services, the host's namespaces, and GPUs from a CDI file. Harmless devices stand in for the GPUs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cdi import write_gpus
from tests.support.lab import TestLab
from tests.support.waiting import eventually

SLEEP = ("web", "/bin/sleep", "1000")


@pytest.fixture
def gpus(lab: TestLab, tmp_path: Path) -> Iterator[Path]:
    """Gives w1 two GPUs. Yields their CDI file."""
    (tmp_path / "library").write_text("the driver\n")
    path = write_gpus(
        lab.host("w1").run_directory / "cdi",
        env=["DRIVER=1.0"],
        mounts=[{"hostPath": f"{tmp_path}/library", "containerPath": "/opt/libgpu.so", "options": ["ro", "bind"]}],
        hooks=[{"hookName": "createContainer", "path": "/bin/touch", "args": ["touch", f"{tmp_path}/hook-ran"]}],
        additionalGids=[4444],
    )
    yield path
    path.unlink(missing_ok=True)


def shell(lab: TestLab, service: str, command: str) -> str:
    (task,) = lab.wait_running(service, 1)
    return lab.swarmctl("exec", task.id, "/bin/sh", "-c", command)


def namespaces_of_host(lab: TestLab, service: str) -> set[str]:
    """Those that the task has in common with its monitor."""
    pid = lab.task_pid(lab.running(service)[0].id)[1]
    monitor = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1]
    return {kind for kind in ("pid", "ipc") if Path(f"/proc/{pid}/ns/{kind}").samefile(f"/proc/{monitor}/ns/{kind}")}


def test_a_service_gets_its_host_and_gpus(lab: TestLab, gpus: Path, tmp_path: Path) -> None:
    mounts = "mkdir -p /m && mount -t tmpfs none /m && echo mounted || true"
    lab.swarmctl("service", "create", "-d", "--name", "host", "--privileged", "--pid", "host", "--ipc", "host", *SLEEP)
    lab.swarmctl("service", "create", "-d", "--name", "chat", "--gpus", "device=GPU-b", *SLEEP)
    assert shell(lab, "host", mounts) == "mounted\n" and namespaces_of_host(lab, "host") == {"pid", "ipc"}
    seen = shell(lab, "chat", "ls /dev/gpu*; head -c 3 /dev/gpu1 | wc -c; cat /opt/libgpu.so; echo $DRIVER; id -G")
    assert seen.splitlines()[:4] == ["/dev/gpu1", "3", "the driver", "1.0"] and "4444" in seen
    assert (tmp_path / "hook-ran").exists()
    assert "mounted" not in shell(lab, "chat", mounts) and namespaces_of_host(lab, "chat") == set()


def test_each_way_to_ask_gives_a_gpu(lab: TestLab, gpus: Path) -> None:
    lab.swarmctl(
        "service", "create", "-d", "--name", "old", "--read-only", "--generic-resource", "NVIDIA-GPU=1", *SLEEP
    )
    assert shell(lab, "old", "ls /dev/gpu*") == "/dev/gpu0\n"
    run = ("run", "--rm", "--node", "w1", "--user", "1000")
    seen = lab.swarmctl(
        *run, "--gpus", "all", "web", "/bin/sh", "-c", "for gpu in /dev/gpu*; do test -O $gpu && echo $gpu; done"
    )
    assert seen.split() == ["/dev/gpu0", "/dev/gpu1"]


def test_reserved_gpus_are_counted_and_follow_their_file(lab: TestLab, gpus: Path) -> None:
    reserves = ("--generic-resource", "nvidia.com/gpu=1")
    lab.swarmctl("service", "create", "-d", "--name", "train", "--replicas", "3", *reserves, *SLEEP)
    seen = {lab.inside(task.id, "/bin/sh", "-c", "ls /dev/gpu*") for task in lab.wait_running("train", 2)}
    assert seen == {"/dev/gpu0\n", "/dev/gpu1\n"}
    eventually(lambda: "nvidia.com/gpu=1 wanted" in " ".join(lab.run("status").stdout.split()))
    assert "GPU-a, GPU-b, all" in lab.swarmctl("node", "inspect", "--pretty", "w1")
    gpus.unlink()
    eventually(lambda: "nvidia" not in lab.swarmctl("node", "inspect", "--pretty", "w1"))
    assert len(lab.running("train")) == 2


def test_no_process_outlives_a_task_in_the_hosts_namespace(lab: TestLab) -> None:
    command = ("web", "/bin/sh", "-c", "sleep 1000 & echo $! > /child; trap 'exit' TERM; wait")
    lab.swarmctl("service", "create", "-d", "--name", "host", "--pid", "host", *command)
    lab.wait_running("host", 1)
    child = Path(f"/proc/{int(eventually(lambda: shell(lab, 'host', 'cat /child')))}/cmdline")
    assert child.read_bytes().startswith(b"sleep")
    lab.swarmctl("service", "rm", "host")
    eventually(lambda: not child.exists() or not child.read_bytes())


MANIFEST = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: train}
spec:
  template:
    metadata: {labels: {app: train}}
    spec:
      hostIPC: true
      terminationGracePeriodSeconds: 1
      initContainers:
      - {name: tune, image: web, command: [/bin/mount, -t, tmpfs, none, /bin], securityContext: {privileged: true}}
      containers: [{name: c, image: web, command: [/bin/sleep, "1000"], resources: {limits: {nvidia.com/gpu: 2}}}]
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  replicas: 0
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: web, command: [/bin/sleep, "1000"]}]
"""


def test_a_manifest_gets_gpus_privileges_and_a_node_of_its_own(lab: TestLab, gpus: Path, tmp_path: Path) -> None:
    eventually(lambda: "nvidia" in lab.swarmctl("node", "inspect", "--pretty", "w1"))
    (tmp_path / "app.yaml").write_text(MANIFEST)
    lab.swarmctl("stack", "deploy", "-c", str(tmp_path / "app.yaml"), "ml")
    assert shell(lab, "ml_train", "ls /dev/gpu*").split() == ["/dev/gpu0", "/dev/gpu1"]
    assert namespaces_of_host(lab, "ml_train") == {"ipc"}
    lab.swarmctl("service", "scale", "-d", "ml_db=5")
    assert "w1" not in {task.node for task in lab.wait_running("ml_db", 5)}
    assert "must stay apart from it (ml_train)" in lab.swarmctl("service", "explain", "ml_db")
    assert "must stay apart" in lab.refused("service", "move", "ml_db", "w1")[1]
