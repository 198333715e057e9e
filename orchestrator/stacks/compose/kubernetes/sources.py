"""Finds the keys of ConfigMaps and Secrets. If the files lack a value, it must exist in the swarm as STACK_NAME.KEY."""

from dataclasses import dataclass, replace

from orchestrator.stacks.compose.kubernetes.document import Document
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import SECRET_MAKERS, Object, Objects

TLS_KEYS = ("tls.crt", "tls.key")


@dataclass(frozen=True)
class KeyEntry:
    """One key. `data` is None if the files do not have it."""

    name: str  # OBJECT.KEY
    at: Field
    data: bytes | None
    is_secret: bool = False
    is_template: bool = False

    @property
    def section(self) -> str:
        """The Compose section for this key: `secrets` or `configs`.

        An empty secret becomes a config, because the swarm has no empty secrets."""
        return "secrets" if self.is_secret and self.data != b"" else "configs"

    def add_to(self, document: Document) -> str:
        return document.add_file(self.section, self.name, self.at, self.data, is_template=self.is_template)


class KeySources:
    """Finds the keys of ConfigMaps and Secrets.

    In the methods, `kind` is ConfigMap or Secret, and `reference` has the fields `name` or `secretName`, and `optional`."""

    def __init__(self, objects: Objects, document: Document) -> None:
        self._objects, self._document = objects, document
        self._makers = {_made_secret(each): each for each in objects.all(*SECRET_MAKERS)}

    def one(self, kind: str, reference: Field, key: Field) -> KeyEntry | None:
        name, wanted, is_optional = _name(reference), key.required().text(), reference["optional"].flag()
        if found := self._objects.use(kind, name):
            entry = self._entry(found, wanted)
            if entry is None and not is_optional:
                key.refuse(f"the {kind} {name} has no key {wanted[:80]!r}")
            return entry
        if is_optional and not (kind == "Secret" and name in self._makers):
            reference.warn(f"ignored: the files have no {kind} {name}")
            return None
        return self._external(kind, name, wanted, key)

    def all(self, kind: str, reference: Field) -> dict[str, KeyEntry]:
        name, is_optional = _name(reference), reference["optional"].flag()
        if found := self._objects.use(kind, name):
            keys = [key for section in _sections(found) for key in section.pairs()]
            return {key: entry for key in keys if (entry := self._entry(found, key))}
        if kind == "Secret" and name in self._makers and (keys := _made_keys(self._makers[name])):
            return {key: self._external(kind, name, key, reference) for key in keys}
        if is_optional:
            reference.warn(f"ignored: the files have no {kind} {name}")
        else:
            reference.refuse(f"the files have no {kind} {name}; add its manifest with another --compose-file")
        return {}

    def _entry(self, found: Object, key: str) -> KeyEntry | None:
        texts, encoded = _sections(found)
        if key not in texts and key not in encoded:
            return None
        field = texts[key] if key in texts else encoded[key]
        data = field.text().encode() if key in texts else field.decoded()
        self._document.count(field, len(data))
        found.root["type"].accept()  # it only says which keys a Secret has
        entry = KeyEntry(f"{found.name}.{key}", field, data, found.kind == "Secret")
        return self._as_installed(entry, found) if found.is_made_once else entry

    def _as_installed(self, entry: KeyEntry, found: Object) -> KeyEntry:
        """The key with the content that it has in the swarm, if it is there."""
        document = self._document
        name = f"{document.stack}_{document.key(entry.name, dots=True)}"
        kept = entry
        if entry.is_secret and document.installed.has_secret(name):
            kept = replace(entry, data=None)
        elif not entry.is_secret and (data := document.installed.config(name)) is not None:
            kept = replace(entry, data=data)
        if kept != entry:
            found.annotations["helm.sh/hook"].warn(
                "the swarm keeps the first content, as Helm does; to replace it, add the phase pre-upgrade"
            )
        found.annotations["helm.sh/hook"].accept()
        if not entry.is_secret:
            kept.add_to(document)  # also for a variable, so that the next deployment finds the value
        return kept

    def _external(self, kind: str, name: str, key: str, at: Field) -> KeyEntry:
        self._document.count(at, 0)
        if kind == "Secret" and (maker := self._makers.get(name)):
            maker.is_used = True
            maker.root.warn(f"the swarm cannot get its values; it takes the secrets {self._document.stack}_{name}.KEY")
        return KeyEntry(f"{name}.{key}", at, None, kind == "Secret")


def _name(reference: Field) -> str:
    return (reference["secretName"] or reference["name"]).name()


def _sections(found: Object) -> tuple[Field, Field]:
    """The values as text, and those in base64."""
    root = found.root
    return (root["stringData"], root["data"]) if found.kind == "Secret" else (root["data"], root["binaryData"])


def _made_secret(maker: Object) -> str:
    return (maker.spec["secretName"] or maker.spec["target"]["name"]).text(maker.name)


def _made_keys(maker: Object) -> list[str]:
    """The keys of the Secret that a Certificate, SealedSecret or ExternalSecret makes.

    Empty if only the operator knows them."""
    spec, template = maker.spec, maker.spec["target"]["template"]
    if maker.kind == "Certificate":
        return list(TLS_KEYS)
    if maker.kind == "SealedSecret":
        return [*spec["encryptedData"].pairs(), *spec["template"]["data"].pairs()]
    written = list(template["data"].pairs())
    if written and template["mergePolicy"].text() != "Merge":
        return written
    return [] if spec["dataFrom"] else [*written, *(each["secretKey"].text() for each in spec["data"].entries())]
