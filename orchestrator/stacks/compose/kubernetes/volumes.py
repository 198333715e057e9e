"""Translates the `volumeMounts` of a container into volumes, secrets and configs."""

import posixpath
import stat
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import NamedTuple

from swarm.basics.names import OWNER_LABEL
from swarm.specs.storage.replacements import HELD_VOLUMES

from orchestrator.stacks.compose.kubernetes.document import Keys, literal
from orchestrator.stacks.compose.kubernetes.environment import downward, template_of
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import Object
from orchestrator.stacks.compose.kubernetes.placement import affinity_constraints
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.kubernetes.sources import KeyEntry
from orchestrator.stacks.compose.nodes import Node

_OF_FILES = ("configMap", "secret", "downwardAPI", "projected")
_DEFAULT_MODE = 0o644


class _File(NamedTuple):
    path: str  # in its volume
    content: KeyEntry
    mode: Field


class ContainerMounts:
    """The mounts of one container."""

    def __init__(self, container: Field, pod: Pod) -> None:
        self._container, self._pod = container, pod
        self._group = pod.spec["securityContext"]["fsGroup"]
        self._by_target: dict[str, tuple[str, Node]] = {}  # each with its Compose key
        volumes = {each["name"].text(): each for each in pod.spec["volumes"].entries()}
        claims = {each["metadata"]["name"].name(): each for each in pod.controller["volumeClaimTemplates"].entries()}
        for mount in sorted(container["volumeMounts"].entries(), key=lambda each: _target(each).count("/")):
            if (name := mount["name"].required().text()) in claims:
                self._mount(mount, self._of_template(claims[name]))
            elif name not in volumes:
                mount.refuse(f"the pod has no volume {name[:80]!r}")
            elif any(volumes[name][kind] for kind in _OF_FILES):
                self._mount_files(mount, volumes[name])
            else:
                self._mount(mount, self._of_volume(volumes[name]))

    def keys(self) -> Keys:
        found: Keys = {"volumes": [], "secrets": [], "configs": []}
        for section, node in self._by_target.values():
            found[section].append(node)
        return found

    def _add(self, section: str, target: str, at: Field, keys: Keys) -> None:
        self._by_target[target] = section, at.put({**keys, "target": target})

    # ---------------------------------------------------------------------------------------------------- directories

    def _mount(self, mount: Field, keys: Keys) -> None:
        if (subpath := _subpath(mount)) and keys["type"] == "bind":
            keys["source"] = posixpath.join(keys["source"], literal(subpath))
        elif subpath:
            keys["volume"] |= {"subpath": subpath, "x-create-subpath": True}
        self._add(
            "volumes", _target(mount), mount, {**keys, "read_only": mount["readOnly"].flag() or keys.get("read_only")}
        )

    def _of_volume(self, volume: Field) -> Keys:
        name = volume["name"].name()
        if reference := volume["persistentVolumeClaim"]:
            keys = self._of_claim(reference["claimName"])
            return {**keys, "read_only": reference["readOnly"].flag() or keys.get("read_only")}
        if stored := self._of_storage(volume, f"{self._pod.workload.name}-{name}"):
            return stored
        for kind, source in volume.pairs().items():
            if kind not in ("name", "emptyDir", "ephemeral") and source and "emptyDir" not in volume:
                source.refuse("the swarm has no such volumes; use a persistentVolumeClaim, nfs or hostPath")
        empty = volume["emptyDir"]
        if empty["medium"].peek() == "Memory" and self._is_mounted_once(name):
            empty["medium"].accept()
            return {"type": "tmpfs", "tmpfs": {"size": empty["sizeLimit"].size() or None, "x-exec": True}}
        return {"type": "volume", "volume": {**self._new_directory(0o777), "x-shared-as": name}}

    def _is_mounted_once(self, name: str) -> bool:
        mounts = (one for each in (*self._pod.containers, *self._pod.steps) for one in each["volumeMounts"].entries())
        return [_subpath(one) for one in mounts if one["name"].text() == name] == [""]

    def _of_storage(self, source: Field, name: str) -> Keys | None:
        """The mount for a host path or an NFS export, the kinds that both a pod and a PersistentVolume can name."""
        if host := source["hostPath"] or source["local"]:
            host["type"].accept("DirectoryOrCreate", "Directory", "File", "Socket")
            if not (path := host["path"].text()).startswith("/"):
                host["path"].refuse("must be an absolute path")
            options = {"create_host_path": host["type"].peek() in (None, "", "DirectoryOrCreate"), "x-on-node": True}
            return {"type": "bind", "source": literal(path), "bind": options}
        if nfs := source["nfs"]:
            words = [f"addr={nfs['server'].required().text()}", *source["mountOptions"].texts()]
            driver = {"type": "nfs", "o": ",".join(words), "device": f":{nfs['path'].required().text()}"}
            key = self._pod.document.add("volumes", name, nfs, {"driver_opts": driver})
            return {"type": "volume", "source": key, "volume": {"nocopy": True}, "read_only": nfs["readOnly"].flag()}
        return None

    def _of_claim(self, reference: Field) -> Keys:
        name, document = reference.name(), self._pod.document
        if (claim := self._pod.objects.use("PersistentVolumeClaim", name)) is None:
            reference.warn(f"the files do not have this claim; it becomes the volume {document.stack}_{name}")
        else:
            claim.services.add(self._pod.key)
            volume = self._bound_volume(claim)
            if volume:
                volume.is_used = True
                volume.services.add(self._pod.key)
            if volume and (stored := self._of_storage(volume.spec, name)):
                self._follow_affinity(volume.spec["nodeAffinity"], stored)
                return stored
        return self._persistent(document.add("volumes", name, reference, {}))

    def _follow_affinity(self, affinity: Field, mount: Keys) -> None:
        if affinity and mount["type"] == "bind":
            by_path = self._pod.service.setdefault("x-path-constraints", {})
            by_path[mount["source"]] = affinity.put(list(affinity_constraints(affinity["required"])))
        elif affinity:
            affinity.warn("ignored: the pod may run on any node, and mounts the share from there")

    def _bound_volume(self, claim: Object) -> Object | None:
        wanted = claim.spec["volumeName"]
        for volume in self._pod.objects.all("PersistentVolume"):
            if wanted.peek() == volume.name or volume.spec["claimRef"]["name"].peek() == claim.name:
                wanted.accept(volume.name)
                volume.spec["claimRef"].accept()
                return volume
        return None

    def _of_template(self, claim: Field) -> Keys:
        pod = self._pod
        for field in (claim["apiVersion"], claim["kind"], claim["status"], claim["metadata"]["labels"]):
            field.accept()
        key = f"{claim['metadata']['name'].text()}-{pod.workload.name}"
        name = f"{pod.document.stack}_{key}-{{{{.Task.Slot}}}}"
        return self._persistent(pod.document.add("volumes", key, claim, {"name": name}))

    def _persistent(self, key: str) -> Keys:
        """The mount of a persistent volume. Only the image knows its user, so without `fsGroup` all users may write."""
        return {"type": "volume", "source": key, "volume": self._new_directory(0o775 if self._group else 0o777)}

    def _new_directory(self, mode: int) -> Keys:
        user, group = self._pod.security(self._pod.containers[0], "runAsUser").number(), self._group.number()
        labels = {OWNER_LABEL: f"{user}:{group}"} if user or group else {}
        return {"nocopy": True, "labels": labels, "x-mode": f"0{mode | (stat.S_ISGID if self._group else 0):o}"}

    # ---------------------------------------------------------------------------------------------------------- files

    def _mount_files(self, mount: Field, volume: Field) -> None:
        """Mounts a volume that consists of secrets or configs.

        A directory becomes an empty tmpfs, which hides the image's files, with a secret or config for each file."""
        mount["readOnly"].accept()  # they always are
        default = next(volume[kind] for kind in _OF_FILES if volume[kind])["defaultMode"].number(_DEFAULT_MODE)
        target, subpath = _target(mount), _subpath(mount)
        self._add("volumes", target, mount, {"type": "tmpfs", "read_only": True, "tmpfs": {"mode": "0755"}})
        for source in volume["projected"]["sources"].entries() or [volume]:
            for path, content, mode in self._files(source, volume["name"].text()):
                if PurePosixPath(path).is_relative_to(subpath):
                    keys = {
                        "source": content.add_to(self._pod.document),
                        "gid": self._group.number() or None,
                        "mode": f"0{(mode.number(default) | (0o440 if self._group else 0)) & 0o777:o}",
                    }
                    self._add(content.section, str(target / PurePosixPath(path).relative_to(subpath)), mount, keys)

    def _files(self, source: Field, volume: str) -> Iterator[_File]:
        pod = self._pod
        for item in source["downwardAPI"]["items"].entries():
            path, data = (
                _relative(item["path"].required()),
                template_of(downward(item, pod, self._container) or "").encode(),
            )
            yield _File(path, KeyEntry(f"{pod.key}.{volume}.{path}", item, data, is_template=True), item["mode"])
        for kind, reference in (("ConfigMap", source["configMap"]), ("Secret", source["secret"])):
            for item in reference["items"].entries():
                if entry := pod.sources.one(kind, reference, item["key"]):
                    yield _File(_relative(item["path"].required()), entry, item["mode"])
            if reference and not reference["items"]:
                for key, entry in pod.sources.all(kind, reference).items():
                    yield _File(key, entry, reference["defaultMode"])


def hold_volumes(main: Keys, others: list[Keys], at: Field) -> None:
    """Adds the volumes that only steps or sidecars use to the main container, which decides about the node."""
    for mount in (each.value for keys in others for each in keys["volumes"]):
        if mount["type"] != "volume" or not (name := mount.get("source")):
            continue
        same = (each.value for each in main["volumes"] if each.value.get("source") == name)
        if not any(mount["read_only"] or not each["read_only"] for each in same):
            options = {key: value for key, value in mount["volume"].items() if "subpath" not in key}
            main["volumes"].append(at.put({**mount, "target": f"{HELD_VOLUMES}{name}", "volume": options}))
            at.warn(f"this container also gets {HELD_VOLUMES}{name}, to keep the pod on the node of that volume")


def _target(mount: Field) -> str:
    return posixpath.normpath("/" + mount["mountPath"].required().text().lstrip("/"))


def _subpath(mount: Field) -> str:
    return _relative(mount["subPath"])


def _relative(field: Field) -> str:
    path = PurePosixPath(field.text())
    if path.is_absolute() or ".." in path.parts:
        field.refuse("must be a path inside the volume")
    return "/".join(path.parts)
