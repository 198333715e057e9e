import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.features.https import internal_ca
from orchestrator.features.https.client import checks, lookups
from tests.support.https.keeper import Sites
from tests.support.https.pebble import running_pebble
from tests.support.https.stub_server import Handler, Stub
from tests.support.managers.api import Api


@pytest.fixture(scope="package")
def stub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stub]:
    with (
        Stub(("127.0.0.1", 0), Handler) as server,
        running_pebble(tmp_path_factory.mktemp("pebble"), http_port=server.server_port) as server.pebble,
    ):
        server.created = []
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
async def sites(stub: Stub) -> Sites:
    made, pebble = Sites(await Api().start()), stub.pebble
    await made.api.transactions.update(
        lambda snapshot: internal_ca.changes_to_create_missing_keys(snapshot, time.time())
    )
    await made.configure(directory=pebble.directory, ca_pem=pebble.ca_file.read_text(), resolver=pebble.resolver)
    stub.thumbprint = made.api.snapshot.cluster.site_keys.acme_thumbprint
    return made


@pytest.fixture
def job(sites: Sites, stub: Stub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AcmeJob:
    """For calls in this process, which save the start of a child."""
    monkeypatch.setenv("TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS", "")
    monkeypatch.setenv("TLDEXTRACT_CACHE_PATH", str(tmp_path))
    monkeypatch.setattr(checks, "TIMEOUT", 60)  # the machine may pause
    monkeypatch.setattr(lookups, "NAME_SERVER_TIMEOUT", 60)
    cluster = sites.api.snapshot.cluster
    keys = cluster.site_keys
    return AcmeJob(
        spec=cluster.spec.acme,
        account_key_pem=keys.acme_key_pem,
        thumbprint=keys.acme_thumbprint,
        http_port=stub.server_port,
    )
