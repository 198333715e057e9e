"""Images go from node to node on real hosts: for administrators, and while the registry is stopped and hosts die."""

import os
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.images.storage.layers import Layers
from orchestrator.cli.images.lookups import BACKOFF
from orchestrator.lab.quickstart import BUSYBOX
from tests.support import commands
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.registries import REGISTRY, registry_on_manager
from tests.support.waiting import eventually

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
COPY Dockerfile /
STOPSIGNAL SIGKILL
CMD ["/bin/busybox", "sleep", "1000"]
"""


@pytest.fixture(scope="module")
def small_lab() -> Iterator[TestLab]:
    with temporary_lab(1, 2, with_registry=False) as lab:
        isolate(lab, "m1", "w1", "w2")
        yield lab


def test_workers_get_the_swarms_images_for_administrators_only(small_lab: TestLab, tmp_path: Path) -> None:
    lab = small_lab
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY busybox /\n")
    shutil.copy(BUSYBOX, tmp_path / "busybox")
    lab.swarmctl("image", "build", "-t", "own", str(tmp_path), node="m1")
    assert "swarmctl image pull own --node w1" in lab.refused("image", "pull", "own", node="w1")[1]

    (tmp_path / "Dockerfile").write_text('FROM own\nRUN ["/busybox", "true"]\n')
    laptop = lab.outside(tmp_path / "laptop", "m1")  # its builds go to a worker
    done = commands.swarmctl(("image", "build", "--no-push", "-t", "upon", str(tmp_path)), laptop, "", 90)
    assert done.returncode == 0, done.stderr
    (other,) = (name for name in ("w1", "w2") if "upon" not in lab.swarmctl("image", "ls", node=name))
    assert lab.swarmctl("run", "--rm", "--node", other, "own", "/busybox", "echo", "hello") == "hello\n"

    lab.swarmctl("image", "tag", "own", "advised", node="m1")
    lab.swarmctl("image", "pull", "advised", "--node", "w1")
    assert "advised" in lab.swarmctl("image", "ls", node="w1")


def test_an_image_with_a_registrys_name_spreads_from_a_manager(small_lab: TestLab, tmp_path: Path) -> None:
    lab, image = small_lab, "127.0.0.1:1/vendor/app:1"
    (tmp_path / "Dockerfile").write_text(DOCKERFILE.replace("/bin/", "/opt/"))  # no layer of the next test's image
    shutil.copy(BUSYBOX, tmp_path / "busybox")
    lab.swarmctl("image", "build", "--no-push", "-t", image, str(tmp_path), node="m1")
    lab.swarmctl("service", "create", "-d", "--name=vendor", "--constraint=node.hostname==w2", image)
    lab.wait_running("vendor", 1)
    lab.remove_services()


def test_an_update_to_a_running_tag_fails_if_its_registry_stays_down(small_lab: TestLab, tmp_path: Path) -> None:
    lab, image = small_lab, f"{REGISTRY}/moving"
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /moving\n")
    with registry_on_manager(lab, tmp_path):
        lab.swarmctl("image", "build", "--push", "-t", image, str(tmp_path), node="m1")
        lab.swarmctl("service", "create", "-d", "--name=moving", "--replicas=0", image)
    before, began = lab.services()["moving"]["service"]["spec"], time.monotonic()
    code, said = lab.refused("service", "update", "--image", image, "--env-add=A=b", "moving")
    assert code == 10 and "--no-resolve-image" in said and time.monotonic() - began >= BACKOFF.timeout, said
    assert lab.services()["moving"]["service"]["spec"] == before
    lab.remove_services()


def create_service(lab: TestLab, directory: Path) -> None:
    """It has no tasks yet, and is created while its registry is stopped. Only the manager has its image, from a pull."""
    (directory / "Dockerfile").write_text(DOCKERFILE)
    shutil.copy(BUSYBOX, directory / "busybox")
    image = f"{REGISTRY}/web"
    with registry_on_manager(lab, directory):
        lab.swarmctl("image", "build", "--push", "-t", image, str(directory), node="m1")
        lab.swarmctl("image", "rm", image, node="m1")
        lab.swarmctl("image", "pull", image, node="m1")
        lab.swarmctl("service", "create", "-d", "--name=earlier", "--replicas=0", image)
    lab.swarmctl("service", "create", "-d", "--name=web", "--mode=global", "--constraint=node.labels.web==1", image)


def test_tasks_start_without_their_registry_although_a_receiver_and_a_holder_die(
    small_lab: TestLab, tmp_path: Path
) -> None:
    lab = small_lab
    create_service(lab, tmp_path)
    lab.swarmctl("node", "update", "--label-add", "web=1", "w1")
    lab.wait_running("web", 1)
    assert len(lab.tasks("web")) == 1

    # The newest holder is asked first. With a pipe in place of this file, it hangs after the first layer.
    layers = Layers(lab.host("w1").state_directory / "images", "overlay")
    (web,) = (record for record in layers.records() if any(REGISTRY in name for name in record.names))
    last = layers.tar_split(web.layer)
    last.unlink()
    os.mkfifo(last)
    temporary = lab.host("w2").state_directory / "images-partial"
    lab.swarmctl("node", "update", "--label-add", "web=1", "w2")
    eventually(lambda: list(temporary.glob("*/*")))
    lab.kill_daemon("w2")
    lab.start_daemon("w2")
    eventually(lambda: list(temporary.glob("*/*.kept")), timeout=60)
    lab.kill("w1")

    task = eventually(lambda: [each for each in lab.running("web") if each.node == "w2"], timeout=60)[0]
    assert lab.inside(task.id, "/bin/busybox", "cat", "/Dockerfile") == DOCKERFILE
    assert not list(temporary.iterdir())
    assert re.search(rf"{REGISTRY}/web\S* came from node m1", lab.host("w2").log.read_text())
