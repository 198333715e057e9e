"""Lexicon's own classes for three providers, against models of their APIs. No request leaves the process."""

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import requests
import tldextract
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.features.https.client.dns_provider import update_address_records
from orchestrator.features.https.client.problems import DomainProblem

ZONE, SHOP = "example.com", "shop.example.com"
HOSTS = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
Json = dict[str, Any]


@dataclass
class Zone:
    """The records of one name. `records` has the attributes of each address, which is also its id."""

    provider: str = "cloudflare"
    name: str = SHOP
    records: dict[str, Json] = field(default_factory=dict)
    refused: str = ""

    def update(self, healthy: list[str]) -> None:
        job = AcmeJob(dns_settings=f"provider={self.provider}\nauth_token=sesame".encode())
        job.records.healthy.extend(healthy)
        job.records.unwanted.extend(set(HOSTS) - set(healthy))
        update_address_records(job, self.name)

    def request(self, method: str, url: str, params: Json, data: str | None, **_: object) -> Mock:
        if method == "DELETE":
            del self.records[url.rpartition("/")[2]]
        answer = getattr(self, self.provider)(url, params, json.loads(data or "{}"))
        return Mock(json=lambda: answer)

    @property
    def label(self) -> str:
        return "@" if self.name == ZONE else "shop"

    def listed(self, name: str, key: str) -> list[Json]:
        return [
            {"id": address, "type": "AAAA" if ":" in address else "A", "name": name, key: address, **attributes}
            for address, attributes in self.records.items()
        ]

    def cloudflare(self, url: str, query: Json, body: Json) -> Json:
        if body:
            assert body["content"] != self.refused, "the quota is used up"
            self.records[body["content"]] = {"ttl": body.get("ttl", 1), "proxied": body.get("proxied", False)}
        found = [{"id": "1", "name": ZONE}] if url.endswith("/zones") else self.listed(self.name, "content")
        found = [each for each in found if all(query.get(key, value) == value for key, value in each.items())]
        return {"success": True, "result": found, "result_info": {"page": 1, "total_pages": 1}}

    def digitalocean(self, url: str, query: Json, body: Json) -> Json:
        if body:
            assert body["name"] == self.label
            self.records[body["data"]] = {"ttl": body["ttl"]}
        return {"domain_records": self.listed(self.label, "data")}

    def hetzner(self, url: str, query: Json, body: Json) -> Json:
        [ttl] = {each["ttl"] for each in self.records.values()}
        if url.endswith(f"/{self.label}/A/actions/add_records"):
            assert body["ttl"] in (ttl, None)
            self.records[body["records"][0]["value"]] = {"ttl": ttl}
        elif url.endswith(f"/{self.label}/A/actions/remove_records"):
            del self.records[body["records"][0]["value"]]
        return {
            "zone": {"id": 1},
            "action": {"status": "success"},
            "rrsets": [{"name": self.label, "type": "A", "ttl": ttl, "records": self.listed(self.label, "value")}],
            "meta": {"pagination": {"page": 1, "last_page": 1}},
        }


@pytest.fixture
def zone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Zone:
    made, suffixes = Zone(), tldextract.TLDExtract(cache_dir=str(tmp_path), suffix_list_urls=())
    monkeypatch.setattr(tldextract, "TLDExtract", lambda **_: suffixes)
    monkeypatch.setattr(requests, "request", made.request)
    return made


@pytest.mark.slow
@pytest.mark.parametrize(
    ("provider", "name", "attributes"),
    [
        ("cloudflare", ZONE, {"ttl": 1, "proxied": True}),
        ("cloudflare", SHOP, {"ttl": 120, "proxied": False}),
        ("hetzner", ZONE, {"ttl": 300}),
        ("hetzner", SHOP, {"ttl": None}),
        ("digitalocean", ZONE, {"ttl": 30}),
        ("digitalocean", SHOP, {"ttl": 30}),
    ],
)
def test_the_records_are_as_before_after_each_host_was_away(
    zone: Zone, provider: str, name: str, attributes: Json
) -> None:
    zone.provider, zone.name, zone.records = provider, name, dict.fromkeys(HOSTS, attributes)
    for away in (*HOSTS, None):
        healthy = [each for each in HOSTS if each != away]
        zone.update(healthy)
        assert zone.records == dict.fromkeys(healthy, attributes)


def test_a_failed_addition_blocks_nothing_else(zone: Zone) -> None:
    zone.records, zone.refused = {HOSTS[2]: {"ttl": 1, "proxied": True}}, HOSTS[0]
    with pytest.raises(DomainProblem, match="the quota is used up"):
        zone.update([*HOSTS[:2], "2001:db8::1"])
    assert {address: each["proxied"] for address, each in zone.records.items()} == {HOSTS[1]: True, "2001:db8::1": True}


def test_the_first_record_has_a_short_ttl(zone: Zone) -> None:
    zone.update(HOSTS[:1])
    assert zone.records == {HOSTS[0]: {"ttl": 60, "proxied": False}}
