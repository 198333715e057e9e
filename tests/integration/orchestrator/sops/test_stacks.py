"""Users deploy files that the real `sops` has encrypted, with the command line against the real API."""

import base64
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from orchestrator.cli import main
from orchestrator.core.store import kinds
from orchestrator.core.store.hidden import without_hidden_fields
from tests.support.managers.api import ServedApi
from tests.support.members import served_to_members
from tests.support.sops import encrypt, new_age_key

pytestmark = pytest.mark.slow
WITH_ENV = "services: {web: {image: nginx, env_file: a.env}}"
WITH_FILE = "services: {web: {image: nginx, secrets: [key]}}\nsecrets: {key: {file: key.pem, %s}}"
MANIFESTS = """\
apiVersion: v1
kind: Secret
metadata: {name: db}
data:
  password: %s  # a comment
stringData: {user: sesame-user, empty: ""}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  template:
    spec:
      containers:
        - name: web
          image: nginx
          args:
            # a comment
            - serve
          envFrom: [{secretRef: {name: db}}]
"""


@dataclass
class Swarm:
    served: ServedApi
    host: str
    capsys: pytest.CaptureFixture[str]

    def run(self, user: str, line: str, *, fails: bool = False) -> str:
        """No command may print a decrypted value or a private key."""
        code = main.run(["--host", self.host, "--tls", str(Path(user).absolute()), *shlex.split(line)])
        printed = " ".join("".join(self.capsys.readouterr()).split())
        assert bool(code) == fails, (line, printed)
        assert "sesame" not in printed
        assert "AGE-SECRET" not in printed
        return printed

    def deploy(self, text: str, user: str = "ann", stack: str = "shop", *, fails: bool = False) -> str:
        Path("compose.yaml").write_text(text)
        return self.run(user, f"stack deploy --detach {stack}", fails=fails)

    def secret(self, name: str) -> bytes:
        versions = self.served.api.snapshot.table(kinds.SECRET).named(name)
        return bytes(max(versions, key=lambda secret: secret.number).spec.data)

    def variables(self) -> dict[str, str | bytes]:
        """Those from secrets are bytes."""
        (service,) = self.served.api.snapshot.services
        container = service.spec.task.container
        plain = dict(entry.partition("=")[::2] for entry in container.env)
        return {**plain, **{used.target: self.secret(used.name) for used in container.secret_variables}}

    def check_nothing_shows(self) -> None:
        snapshot = self.served.api.snapshot
        stored = [without_hidden_fields(each) for kind in kinds.KINDS.values() for each in snapshot.table(kind)]
        visible = b"".join(each.SerializeToString() for each in stored)
        assert b"sesame" not in visible
        assert b"AGE-SECRET" not in visible
        for line in ("stack config shop", "stack diff shop", "stack history shop", "service inspect shop_web"):
            self.run("ann", line)
            self.run("eve", line)
        self.run("admin", "team inspect shop")


@pytest.fixture
def swarm(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Iterator[Swarm]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("XDG_CONFIG_HOME", "SOPS_AGE_KEY", "SOPS_AGE_KEY_FILE"):
        monkeypatch.delenv(name, raising=False)
    with ServedApi(tmp_path / "s") as served, served_to_members(served, tmp_path) as host:
        made = Swarm(served, host, capsys)
        made.run("admin", "team create shop")
        made.run("admin", "team create blog")
        yield made


def test_the_variables_of_an_env_file_become_secrets(swarm: Swarm, tmp_path: Path) -> None:
    key = swarm.run("ann", "team key")
    lines = '\ufeffA=sesame$X\r\n# note\r\nexport B="sesame\\n2" # note\nC=\nD=""\nE_unencrypted=open\n'
    encrypt(tmp_path / "a.env", lines, key)
    swarm.deploy(WITH_ENV)
    assert swarm.variables() == {"A": b"sesame$X", "B": b"sesame\n2", "C": "", "D": b"\n", "E_unencrypted": "open"}
    swarm.check_nothing_shows()
    encrypt(tmp_path / "a.env", lines, key)
    assert "No difference" in swarm.run("ann", "stack diff shop")
    encrypt(tmp_path / "a.env", lines.replace("$X", "3"), key)
    assert "Changed secret shop_A-" in swarm.run("ann", "stack diff shop")
    encrypt(tmp_path / "b.env", 'A="sesame" # raw\n', key)
    swarm.deploy(WITH_ENV.replace("a.env", "[{path: b.env, format: raw}]"))
    assert swarm.variables() == {"A": b'"sesame" # raw'}


def test_a_variable_that_encryption_changes_is_named(swarm: Swarm, tmp_path: Path) -> None:
    lines = "A=$$sesame\nB=db://${A}\nC=${sesame\nD='$sesame'\nE=\"\\$sesame\"\nF=sesame$\n"
    encrypt(tmp_path / "a.env", lines + "".join(f"{name}=$A\n" for name in "GHIJ"), swarm.run("ann", "team key"))
    assert re.findall(r"a\.env:\d+: (\w): ", swarm.deploy(WITH_ENV)) == list("ABCGHIJ")


def test_a_file_for_the_key_of_the_stack_never_arrives_encrypted(swarm: Swarm, tmp_path: Path) -> None:
    for key, fails in ((swarm.run("ann", "team key"), True), (new_age_key(tmp_path / "other"), False)):
        encrypt(tmp_path / "a.ini", "[db]\npassword = sesame\n", key).rename("key.pem")
        assert "--input-type binary" in swarm.deploy(WITH_FILE % "", fails=fails)
        for name in ("a.yaml", "a.json"):
            text = encrypt(tmp_path / name, '{"password": "sesame"}', key).read_text()
            Path("key.pem").write_text(re.sub(r'\n\s+"?mac\b.*', r"\n<<<<<<< a\g<0>\n=======\g<0>\n>>>>>>> b", text))
            assert "is damaged" in swarm.deploy(WITH_FILE % "", fails=fails)
        Path("key.pem").write_text(encrypt(tmp_path / "a.env", "A=sesame\n", key).read_text().partition("sops_mac")[0])
        swarm.deploy(WITH_FILE % "", fails=fails)


def test_an_encrypted_value_is_never_a_part_of_a_spec(swarm: Swarm, tmp_path: Path) -> None:
    encrypt(tmp_path / ".env", "PW=sesame\n", swarm.run("ann", "team key"))
    for setting in ("command: [run, '${PW}']", "environment: {URL: 'db://${PW}'}", "labels: {a: '${PW}'}"):
        assert "whole value of a variable" in swarm.deploy(
            f"services: {{web: {{image: nginx, {setting}}}}}", fails=True
        )
    service = "services: {web: {image: nginx, environment: {A: '${PW}', PW: null, URL: 'secret://url'}}}\n"
    assert "whole value" in swarm.deploy(service + "configs: {url: {content: '${PW}'}}", fails=True)
    swarm.deploy(service + "secrets: {url: {content: 'db://${PW}@db'}}")
    assert swarm.variables() == {"A": b"sesame", "PW": b"sesame", "URL": b"db://sesame@db"}
    swarm.check_nothing_shows()


def test_a_kubernetes_secret(swarm: Swarm, tmp_path: Path) -> None:
    key, path, only_data = swarm.run("ann", "team key"), tmp_path / "compose.yaml", "^(data|stringData)$"
    manifests = MANIFESTS % base64.b64encode(b"sesame").decode()
    swarm.deploy(encrypt(path, manifests, key, "--encrypted-regex", only_data).read_text())
    assert swarm.variables().items() >= {"password": b"sesame", "user": b"sesame-user", "empty": ""}.items()
    swarm.check_nothing_shows()
    assert "MAC does not match" in swarm.deploy(path.read_text().replace("nginx", "other"), fails=True)
    assert "--encrypted-regex" in swarm.deploy(encrypt(path, manifests, key).read_text(), fails=True)
    not_base64 = encrypt(path, MANIFESTS % "sesame!", key, "--encrypted-regex", only_data)
    assert "data.password is not valid" in swarm.deploy(not_base64.read_text(), fails=True)


def test_the_printed_model_cannot_deploy_encrypted_text(swarm: Swarm, tmp_path: Path) -> None:
    encrypt(tmp_path / "a.env", "A=sesame\n", swarm.run("ann", "team key"))
    Path("compose.yaml").write_text(WITH_ENV)
    assert "deploy the original files" in swarm.deploy(swarm.run("ann", "stack config --format json shop"), fails=True)
    encrypt(tmp_path / "a.prod", "A=sesame\n", swarm.run("ann", "team key"))
    assert "--input-type dotenv" in swarm.deploy(WITH_ENV.replace("a.env", "a.prod"), fails=True)


def test_a_stack_gets_only_the_key_of_its_owner(swarm: Swarm, tmp_path: Path) -> None:
    shop, blog, own = (swarm.run("admin", f"team key {team}") for team in ("shop", "blog", ""))
    assert len({shop, blog, own}) == 3
    swarm.run("admin", "team update shop --port-add 8000")
    assert swarm.run("eve", "team key") == swarm.run("viewer", "team key shop") == shop
    assert "not found" in swarm.run("bob", "team key shop", fails=True)
    encrypt(tmp_path / "a.env", "A=sesame\n", shop)
    assert "`swarmctl team key blog`" in swarm.deploy(WITH_ENV, "bob", "blog", fails=True)
    assert "belongs to no team in which you may deploy" in swarm.deploy(WITH_ENV, "bob", "shop", fails=True)
    assert "may view and not deploy" in swarm.deploy(WITH_ENV, "eve", fails=True)
    assert "is a viewer" in swarm.deploy(WITH_ENV, "viewer", fails=True)
    assert "neither for the swarm" in swarm.deploy(WITH_ENV, "admin", "other", fails=True)
    encrypt(tmp_path / "a.env", "A=sesame\n", own)
    assert 'neither for team "shop"' in swarm.deploy(WITH_ENV, fails=True)
    swarm.deploy(WITH_ENV, "admin", "other")
    assert swarm.variables() == {"A": b"sesame"}


def test_the_file_of_a_secret_needs_a_key_in_the_compose_file_only_for_own_keys(swarm: Swarm, tmp_path: Path) -> None:
    path = encrypt(tmp_path / "key.pem", b"sesame\xff", swarm.run("ann", "team key"))
    swarm.deploy(WITH_FILE % "")
    assert swarm.secret("shop_key") == b"sesame\xff"
    swarm.check_nothing_shows()
    assert "Warning" not in swarm.deploy(WITH_FILE % "x-sops: false")
    assert swarm.secret("shop_key") == path.read_bytes()
    encrypt(path, "sesame 2", new_age_key(tmp_path / ".config/sops/age/keys.txt"))
    assert "still encrypted" in swarm.deploy(WITH_FILE % "")
    assert swarm.secret("shop_key") == path.read_bytes()
    swarm.deploy(WITH_FILE % "x-sops: true")
    assert swarm.secret("shop_key") == b"sesame 2"
    assert "only for secrets" in swarm.deploy((WITH_FILE % "x-sops: true").replace("secrets", "configs"), fails=True)
    path.write_text("sesame")
    assert "is not one file that SOPS" in swarm.deploy(WITH_FILE % "x-sops: true", fails=True)


def test_the_users_own_key_works_too(swarm: Swarm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    public = new_age_key(tmp_path / "own")
    encrypt(tmp_path / "key.pem", "sesame", public)
    assert "still encrypted" in swarm.deploy(WITH_FILE % "")
    monkeypatch.setenv("SOPS_AGE_KEY_FILE", str(tmp_path / "own"))
    swarm.deploy(WITH_FILE % "x-sops: true")
    assert swarm.secret("shop_key") == b"sesame"
