"""What users do in the swarm before it is frozen. Each release does as much of it as it can, with its own client.

The hosts are the manager m1 and the workers w1, w2 and w3. In the end, w2 is down and w3 has left the swarm.
Level 9 has the defaults of level 7, like a swarm that was upgraded. From level 6 on there is a team, except at level 8.
"""

import io
import json
import shlex
import shutil
import subprocess
import tarfile
from base64 import b64decode, b64encode
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from orchestrator.lab.quickstart import BUSYBOX
from tests.frozen.data import BACKUP_SECRET, ROWS, SECRET
from tests.frozen.registry import DOCKER, OCI, Repository
from tests.support import gitea
from tests.support.images.signing import Key
from tests.support.lab import TestLab
from tests.support.releases import Program
from tests.support.waiting import eventually

QUICK = "--quiet --update-monitor 0s --stop-signal KILL"
CRASH = "/bin/sh -c 'exit 3'"


def compose(version: int, *, zone: str = "a", command: str = "sleep 1000000") -> str:
    """A stack of one service with a volume. No node is in another zone than `a`."""
    watched = {"monitor": "2s"}
    deploy = {
        "placement": {"constraints": [f"node.labels.zone=={zone}"]},
        "update_config": {**watched, "failure_action": "rollback"},
        "rollback_config": watched,
    }
    app = {"image": "tiny", "command": ["/bin/sh", "-c", command], "environment": {"V": str(version)}}
    app |= {"stop_signal": "SIGKILL", "volumes": ["rows:/rows"], "configs": ["page"], "deploy": deploy}
    return json.dumps({"services": {"app": app}, "volumes": {"rows": {}}, "configs": {"page": {"file": "page"}}})


@dataclass(frozen=True)
class Story:
    """`directory` is for the users' files, and is their DOCKER_CONFIG. Its path gets into the data."""

    level: int
    program: Program
    lab: TestLab
    directory: Path

    def play(self) -> None:
        self._swarm()
        self._image()
        self._services()
        self._failures()
        if self.level >= 3:
            self._jobs()
            self._stacks()
        if self.level >= 4:
            self._logins()
            self._standalone_containers()
        if self.level >= 6:
            self._users()
            self._signed_image()
            self._plugin()
        if self.level >= 7:
            self._sources()
        if self.level >= 11:
            self._data_without_named_volumes()
        self._lose_nodes()
        if self.level >= 11:
            self._pattern()
        if self.level >= 4:
            self._copies_and_backups()  # last, so that the backup of the state has all objects

    def run(self, line: str, stdin: str = "") -> str:
        return self.program.swarmctl(self.lab.name, *shlex.split(line), stdin=stdin)

    def listed(self, line: str) -> Any:
        """The JSON of a command that lists, with all fields."""
        return json.loads(self.run(f"{line} --format {'full' if self.level >= 3 else 'json'}"))

    def _file(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.write_text(text)
        return path

    def _wait_for(self, text: str, line: str) -> None:
        def check() -> bool:
            assert text in (output := self.run(line)), output
            return True

        eventually(check, timeout=120, period=1)

    def _swarm(self) -> None:
        """The restore puts a snapshot into the manager's directory. All later changes are entries of its log."""
        self.run("node update --label-add zone=a w1")
        self.run("network create --driver overlay --label a=b back")
        self.run(f"swarm snapshot save {self.directory}/early")
        address = self.lab.host("m1").address
        self.run(f"--node m1 swarm snapshot restore --force --advertise-addr {address} {self.directory}/early")
        self.run("swarm update --dispatcher-heartbeat 3s")
        self.run(f"cert issue --role admin ann -o {self.directory}/ann")
        if self.level == 9:
            self.run("swarm update --defaults-level 7")

    def _image(self) -> None:
        """`tiny` is a web server in the lab's registry. `own` is only in the swarm."""
        root, archive = self.directory / "root", self.directory / "image.tar"
        (root / "bin").mkdir(parents=True)
        shutil.copy(BUSYBOX, root / "bin/busybox")
        for name in ("httpd", "sh", "sleep", "true"):
            (root / "bin" / name).symlink_to("busybox")
        subprocess.run(["tar", "-C", root, "-cf", archive, "."], check=True)
        command = shlex.quote('CMD ["/bin/httpd","-f","-p","80"]')
        self.run(f"image import --quiet -c {command} {archive} tiny")
        if self.level >= 5:
            self.run("swarm update --default-registry ''")
            self.run(f"image import --quiet -c {command} {archive} own")
            self.run(f"swarm update --default-registry {self.lab.layout.registry}")

    def _services(self) -> None:
        settings = "--env V=1 --network back --label a=b --publish 8300:80 --constraint node.hostname==w1"
        settings += " --mount type=volume,source=data,target=/data --health-cmd true --health-interval 1s"
        if self.level >= 3:
            self.run(f"secret create key {self._file('key', SECRET)}")
            self.run(f"config create settings {self._file('settings', 'colour=blue')}")
            self.run("volume create --label a=b data")
            settings += " --secret key --config settings"
        if self.level >= 5:
            settings += " --domain web.example.test,port=80"
        self.run(f"service create {QUICK} --name web {settings} tiny")
        self.run("service update --quiet --env-add V=2 web")
        (self.lab.host("w1").state_directory / "volumes/data/rows").write_text(ROWS)
        self.run(f"service create {QUICK} --name each --mode global tiny")
        on_w2 = "--constraint node.hostname==w2 --mount type=volume,source=stranded,target=/data"
        if self.level >= 3:
            self.run("volume create stranded")
        self.run(f"service create {QUICK} --name stranded {on_w2} tiny")

    def _failures(self) -> None:
        """Tasks that failed, were rejected and fit no node. Updates that were paused and rolled back."""
        once = f"service create {QUICK} --detach --restart-condition none --constraint node.hostname==w1"
        self.run(f"{once} --name failed tiny {CRASH}")
        self.run(f"{once} --name rejected --no-resolve-image absent")
        self.run(f"{once} --name too-large --reserve-memory 1000G tiny")
        self.run(f"{once} --name nowhere --constraint node.labels.zone==none tiny")
        for name, action in (("paused", "pause"), ("rolled-back", "rollback")):
            settings = f"--restart-condition none --update-failure-action {action} --rollback-monitor 1s"
            self.run(f"service create {QUICK} --name {name} {settings} --constraint node.hostname==m1 tiny")
            self.run(f"service update --detach --update-monitor 5s --args {shlex.quote(CRASH)} {name}")
        self._wait_for('"paused"', "service inspect paused")
        self._wait_for("rollback-completed", "service inspect rolled-back")

    def _jobs(self) -> None:
        job = "service create --quiet --mode replicated-job --constraint node.hostname==w1"
        self.run(f"{job} --name job tiny /bin/true")
        self.run(f"{job} --name yearly --schedule @yearly tiny /bin/true")

    def _stacks(self) -> None:
        """`shop` has a history, `preview` is its clone, and the release of `stuck` never ends."""

        def deploy(arguments: str, text: str) -> None:
            self.run(f"stack deploy --quiet -c {self._file('compose.yaml', text)} {arguments}")

        self._file("page", "hello")
        deploy("shop", compose(1))
        deploy("--rehearse shop" if self.level >= 7 else "shop", compose(2))
        if self.level >= 6:
            deploy("--detach shop", compose(3, command="exit 3"))
            self._wait_for("rolled back", "stack history shop")
            self._wait_for("current", "stack history shop")
        if self.level >= 7:
            deploy("--data-from shop --expires 30d preview", compose(2))
        deploy("--detach stuck", compose(1, zone="none"))

    def _logins(self) -> None:
        """One for the whole swarm, and one for a service."""
        self.run("registry login --no-check -u ann -p throwaway registry.example.test")
        login = {"auth": b64encode(b"bob:throwaway").decode()}
        self._file("config.json", json.dumps({"auths": {"private.example.test": login}}))
        settings = "--replicas 0 --no-resolve-image --with-registry-auth"
        self.run(f"service create {QUICK} --name private {settings} private.example.test/app")

    def _standalone_containers(self) -> None:
        self.run("--node w1 run --detach --name alone --restart always --env V=1 --volume notes:/notes tiny")
        self.run("--node w1 run --name done tiny /bin/true")

    def _users(self) -> None:
        if self.level != 8:
            self.run("team create --quota-replicas 5 --port 9000-9010 blue")
            self.run("user token --team blue blue-ci")
            self.run(f"service create {QUICK} --name blue-api --constraint node.hostname==w1 tiny")
        self.run("user invite --admin bob")
        if self.level >= 11:
            self.run("user invite --viewer eve")
        self.run("provider create --issuer https://login.example.test --client-id swarm company")

    def _signed_image(self) -> None:
        """An image with a signature as cosign stores it, and a rule that demands one."""
        key, registry = Key(), self.lab.layout.registry
        self.run(f"image import --quiet -c 'CMD [\"/bin/true\"]' {self.directory}/image.tar signed")
        repository = Repository(registry, "signed", self.directory / "ann")
        digest = repository.digest("latest")
        signature = key.cosign2(digest)
        layer = repository.upload(b64decode(signature["content"]), "application/vnd.dev.cosign.simplesigning.v1+json")
        config = repository.upload(b"{}", "application/vnd.oci.image.config.v1+json")
        tag = f"{digest.replace(':', '-')}.sig"
        repository.publish(tag, OCI, config, layer | {"annotations": signature["annotations"]})
        self.run(f"trust add --key {self._file('cosign.pub', key.pem)} {registry}/signed")
        self.run(f"service create --quiet --name signed --mode replicated-job {registry}/signed")

    def _plugin(self) -> None:
        """A volume plugin without files. It is never started."""
        with tarfile.open(fileobj=(layer := io.BytesIO()), mode="w:gz"):
            pass
        config = {"interface": {"types": ["docker.volumedriver/1.0"], "socket": "disks.sock"}, "entrypoint": ["/disks"]}
        repository = Repository(self.lab.layout.registry, "disks", self.directory / "ann")
        repository.publish(
            "1",
            DOCKER,
            repository.upload(json.dumps(config).encode(), "application/vnd.docker.plugin.v1+json"),
            repository.upload(layer.getvalue(), "application/vnd.docker.image.rootfs.diff.tar.gzip"),
        )
        self.run(f"plugin install --disable --grant-all-permissions --alias disks {self.lab.layout.registry}/disks:1")

    def _sources(self) -> None:
        """`site` has deployed a push, refused one, and is deploying a third that fits no node."""
        with gitea.gitea(self.lab.layout.gateway) as server:
            site = server.repository("site")
            site.push({"compose.yaml": compose(1), "page": "hello"})
            self.run(f"stack follow --interval 24h {shlex.join(site.https_flags)} {site.https_url}", gitea.PASSWORD)
            site.push({"compose.yaml": "services: 7"})
            self.run("source sync --detach site")
            self._wait_for("failed", "source show site")
            site.push({"compose.yaml": compose(2, zone="none")})
            self.run("source sync --detach site")
            self._wait_for("updating", "stack history site")

    def _data_without_named_volumes(self) -> None:
        """`anonymous` has inherited an anonymous volume. `bound` and the removed `gone` have written to host directories."""
        on_w1 = f"service create {QUICK} --constraint node.hostname==w1"
        writer = "tiny /bin/sh -c 'echo row >> /data/rows; exec sleep 1000000'"
        self.run(f"{on_w1} --name anonymous --mount type=volume,target=/data {writer}")
        self.run("service update --quiet --env-add 'SLOT={{printf \"%s\" .Task.Slot}}' anonymous")
        self._wait_for('"inherited"', "service ps --format full anonymous")
        for name in ("bound", "gone"):
            (self.directory / name).mkdir()
            self.run(f"{on_w1} --name {name} --mount type=bind,source={self.directory / name},target=/data {writer}")
            self._wait_for('"changed_directories"', f"service ps --format full {name}")
        self.run("service rm gone")

    def _lose_nodes(self) -> None:
        self.run("--node w3 swarm leave")
        self.run(f"lab kill --name {self.lab.name} w2")
        eventually(lambda: [node["status"]["state"] for node in self.listed("node ls")].count("down") == 2, period=1)

    def _pattern(self) -> None:
        """The managers declare `account-ann`, because it matches the pattern."""
        self.run("volume create --copies 1 --every 24h 'account-*'")
        on_m1 = "--constraint node.hostname!=w1 --mount source=account-ann,target=/data"
        self.run(f"service create {QUICK} --name account {on_m1} tiny")
        self.run("service update --quiet --constraint-rm node.hostname!=w1 account")
        eventually((self.lab.host("w1").state_directory / "volumes/.copies/account-ann/complete").exists, timeout=120)

    def _copies_and_backups(self) -> None:
        """`orders` is on m1, and its copy is on w1."""
        self.run("volume create orders")
        on_m1 = "--constraint node.hostname!=w1 --mount source=orders,target=/data"
        self.run(f"service create {QUICK} --name db {on_m1} tiny")
        (self.lab.host("m1").state_directory / "volumes/orders/rows").write_text(ROWS)
        self.run("service update --quiet --constraint-rm node.hostname!=w1 db")
        self.run("volume update --copies 1 --every 24h orders")
        copy = self.lab.host("w1").state_directory / "volumes/.copies/orders/complete/content/rows"
        eventually(copy.exists, timeout=120)
        (self.directory / "backups").mkdir()
        self.run(f"secret create vault {self._file('vault', BACKUP_SECRET)}")
        plan = f"--backup-to {self.directory}/backups --backup-secret vault"
        self.run(f"volume update {plan} orders")
        self.run("volume backups --now orders")
        self.run(f"swarm update {plan}")
        eventually(lambda: any(self.directory.glob("backups/swarm/snapshots/*")), timeout=120)
