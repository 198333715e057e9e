"""The lab that most cluster tests share. Each of them finds it in the same state.

After a test, `reset` undoes what the test changed. It then compares the store, the images, and what the lab has created on
the machine with how they were before. A lab that differs, or in which a test failed, is replaced by a new one.
"""

import contextlib
import json
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from swarm.v1 import control_pb2, image_catalog_pb2

from orchestrator.core.raft import recovery
from orchestrator.core.store import Snapshot, kinds, persistence
from tests.support import inventory
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

# No command removes these. The leader keeps them for a while after their last use, in case of a rollback.
RETAINED = (kinds.IMAGE, kinds.SITE_CERTIFICATE)
UNTAGGED = re.compile("@|^localhost/swarm-")  # names that the agent gives to images


class SharedLab:
    """`prepare` gives a new lab what all tests need."""

    def __init__(self, prepare: Callable[[TestLab], None]) -> None:
        self._prepare = prepare
        self._lab: TestLab | None = None
        self._removal = contextlib.ExitStack()

    def get(self) -> TestLab:
        """The lab, with all hosts ready. Builds one if there is none."""
        with self._discarded_on_error():
            if self._lab is None:
                self._lab = self._removal.enter_context(temporary_lab(3, 2))
                self._prepare(self._lab)
                self._store = _stored(self._lab)
                self.keep_images()
            self._lab.wait_ready()
            self._inventory = inventory.take(self._lab.name)
            return self._lab

    def keep_images(self) -> None:
        """The images that the lab has now stay for all later tests."""
        self._tags = _registry_tags(self._lab)
        self._images = set().union(*_image_names(self._lab).values(), _published(_stored(self._lab)))

    def discard(self) -> None:
        self._lab = None
        self._removal.close()

    def reset(self) -> None:
        lab = self._lab
        with self._discarded_on_error():
            lab.reload()
            for host in lab.layout.hosts:
                lab.start(host.name)
                lab.heal(host.name)
            lab.wait_ready()
            eventually(lab.managers_reachable)
            lab.remove_services()
            now = _stored(lab)
            self._restore_settings(lab, now)  # first, because settings can name secrets
            self._remove_objects(lab, now)
            self._remove_images(lab, now)
            eventually(lambda: self._is_as_before(lab), timeout=30)

    @contextlib.contextmanager
    def _discarded_on_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.discard()
            raise

    def _restore_settings(self, lab: TestLab, now: Snapshot) -> None:
        async def restore_cluster(stub) -> None:
            version = (await stub.GetCluster(control_pb2.GetClusterRequest())).cluster.meta.version
            await stub.UpdateCluster(control_pb2.UpdateClusterRequest(spec=self._store.cluster.spec, version=version))

        async def restore_nodes(stub) -> None:
            specs = {node.description.hostname: node.spec for node in self._store.nodes}
            for node in (await stub.ListNodes(control_pb2.ListRequest())).nodes:
                if node.spec != (spec := specs[node.description.hostname]):
                    request = control_pb2.UpdateNodeRequest(reference=node.id, spec=spec, version=node.meta.version)
                    await stub.UpdateNode(request)

        if now.cluster.spec != self._store.cluster.spec:
            lab.ask(restore_cluster)
        lab.ask(restore_nodes)

    def _remove_objects(self, lab: TestLab, now: Snapshot) -> None:
        def remove(kind: kinds.Kind, *command: str) -> None:
            added = {one.spec.name for one in now.table(kind)} - {one.spec.name for one in self._store.table(kind)}
            for name in added:
                lab.swarmctl(*command, name)

        remove(kinds.NETWORK, "network", "rm")
        on_disks = {path.name for path in lab.layout.state_directory.glob("*/volumes/[!.]*")}
        if volumes := on_disks | {volume.spec.name for volume in now.table(kinds.VOLUME)}:
            lab.swarmctl("volume", "prune", "--all", "--force")
            lab.swarmctl("volume", "rm", "--force", *volumes)  # pruning spares those that were set aside
        remove(kinds.SECRET, "secret", "rm")
        remove(kinds.CONFIG, "config", "rm")
        remove(kinds.LOGIN, "logout")

    def _remove_images(self, lab: TestLab, now: Snapshot) -> None:
        for name in _published(now) - self._images:
            request = image_catalog_pb2.UnpublishImageRequest(name=name)
            lab.ask(lambda stub, request=request: stub.UnpublishImage(request))
        for host, names in _image_names(lab).items():
            if added := names - self._images:
                lab.swarmctl("image", "rm", "--force", *added, node=host)
        for tag in _registry_tags(lab) - self._tags:
            shutil.rmtree(tag)

    def _is_as_before(self, lab: TestLab) -> bool:
        before, now = _contents(self._store), _contents(_stored(lab))
        assert now == before, f"the store gained {sorted(set(now) - set(before))}, and lost {set(before) - set(now)}"
        left = inventory.take(lab.name).added_since(self._inventory)
        assert not left, f"left behind: {left}"
        return True


def _stored(lab: TestLab) -> Snapshot:
    """The whole store, with the kinds of objects that no command lists."""

    async def save(stub) -> bytes:
        return b"".join([chunk.data async for chunk in stub.SaveSnapshot(control_pb2.SaveSnapshotRequest())])

    with tempfile.NamedTemporaryFile() as file:
        path = Path(file.name)
        path.write_bytes(lab.ask(save))
        return persistence.load(recovery.inspect(path).index, recovery.read_saved_state(path))[0]


def _contents(snapshot: Snapshot) -> list[str]:
    """The kind and spec of each object. Ids are left out, because a node that joins again gets a new one."""
    compared = [kind for kind in kinds.KINDS.values() if kind not in RETAINED]
    return sorted(f"{kind.name} {getattr(one, 'spec', one.id)}" for kind in compared for one in snapshot.table(kind))


def _published(snapshot: Snapshot) -> set[str]:
    return {name.name for image in snapshot.table(kinds.IMAGE) for name in image.names}


def _image_names(lab: TestLab) -> dict[str, set[str]]:
    """The tagged images of each host. Five commands would cost as much as the rest of a reset."""
    return {
        host.name: {
            name
            for image in json.loads(index.read_text())
            for name in image.get("names", ())
            if not UNTAGGED.search(name)
        }
        for host in lab.layout.hosts
        for index in host.state_directory.glob("images/*-images/images.json")
    }


def _registry_tags(lab: TestLab) -> set[Path]:
    return set(lab.layout.state_directory.glob("registry/data/docker/registry/v2/repositories/**/_manifests/tags/*"))
