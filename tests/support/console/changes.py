"""Each change that the dashboard offers, and the commands that prepare a swarm for it."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import NamedTuple

import pytest
from swarm.v1.site_certificates_pb2 import SiteCertificate
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.stacks_pb2 import RELEASE_STATE_WAITING

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.site import UserSite
from orchestrator.core.store import Create, Update, copy_of, kinds
from tests.support.cli.releases import COMPOSE, SECOND, Swarm

STALE = "Nothing was done this time"
WEB = "service create -q --name web --update-monitor 1ms --rollback-monitor 1ms --secret key v1"
UPDATE, CANARY = "service update -q --image v2 web", "service update -d --canary 1 --image v2 web"
ANN = "user invite -q --admin --address 127.0.0.1 ann"


class Case(NamedTuple):
    of: str
    steps: Sequence[str] = ()  # commands, or Compose files
    form: dict[str, str] | None = None


CASES = {
    "scale": Case("web", [WEB], {"replicas": "3"}),
    "image": Case("web", [WEB], {"image": "v2"}),
    "rollback": Case("web", [WEB, UPDATE, UPDATE.replace("v2", "v3")]),
    "end-canary": Case("web", [WEB, UPDATE.replace("v2", "v3"), CANARY]),
    "promote": Case("web", [WEB, CANARY]),
    "restart": Case("web", [WEB]),
    "stop": Case("web", [WEB]),
    "start": Case("web", [WEB, "service stop -q web"]),
    "remove": Case("web", [WEB]),
    "release": Case("s", [COMPOSE, SECOND], {"number": "1"}),
    "approve": Case("s", [COMPOSE], {"number": "2"}),
    "remove-stack": Case("s", [COMPOSE]),
    "pause-source": Case("followed"),
    "resume-source": Case("followed", ["source pause followed"]),
    "rotate": Case("key", [WEB]),
    "renew": Case("shop.test"),
    "drain": Case("host1"),
    "activate": Case("host1", ["node update --availability drain host1"]),
    "invite": Case("bob", [], {"right": "@viewer"}),
    "add-right": Case("ann", [ANN], {"right": "@viewer"}),
    "remove-right": Case("ann", [ANN], {"right": "@admin"}),
    "disable": Case("ann", [ANN]),
    "enable": Case("ann", [ANN, "user update --disable ann"]),
    "revoke": Case("ann", [ANN]),
    "remove-user": Case("ann", [ANN]),
}


@pytest.fixture
def sites(swarm: Swarm) -> Iterator[tuple[UserSite, UserSite]]:
    def connect() -> Session:
        return Session(Target(host=swarm.served.host).find())

    swarm.file.write_text("old")
    swarm.run(f"secret create key {swarm.file}")
    with closing(UserSite(connect, now=swarm.api.clock.wall)) as one, closing(UserSite(connect)) as other:
        yield one, other


def run(swarm: Swarm, *steps: str) -> None:
    for step in steps:
        swarm.deploy(step) if "\n" in step else swarm.run(step)


def prepare(swarm: Swarm, change: str) -> Case:
    certificate = SiteCertificate(id="c1", spec={"name": "shop.test"}, in_use=True)
    source = Source(id="s1", spec=SourceSpec(name="followed", url="https://git.invalid/shop"))
    swarm.served.commit([Create(certificate), Create(source)])
    run(swarm, *CASES[change].steps)
    if change == "approve":
        swarm.deploy(SECOND, "--rehearse --detach")
        (rehearsal,) = map(copy_of, swarm.api.snapshot.releases.running_rehearsals())
        rehearsal.state, rehearsal.error = RELEASE_STATE_WAITING, "there is no way back"
        swarm.served.commit([Update(rehearsal)])
    return CASES[change]


def image(swarm: Swarm) -> str:
    return swarm.api.snapshot.services.by_name("web").spec.task.container.image


def content_of_key(swarm: Swarm) -> bytes:
    return swarm.api.snapshot.table(kinds.SECRET).by_name("key").spec.data
