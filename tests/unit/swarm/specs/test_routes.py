"""The text of routes, their labels, and the contents of their secrets."""

import random
import re
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.specs.https.routes import check_route, parse_route, route_labels, show_route
from swarm.specs.https.secrets import check_contents, pem_of, users_of
from swarm.specs.services import changed_spec, check_service_spec, new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import FileSpec, ServiceSpec

from tests.support.https.secrets import USERS, certificate_pem

ALL = (
    "shop.test/api,port=8080,strip-path=true,protocol=h2c,certificate=tls,basic-auth=users,allow=10.0.0.0/8,"
    "allow=2001:db8::1,sticky=true,max-body=1025k,timeout=1m30s,rate=5"
)


def service(**given: Any) -> ServiceSpec:
    spec = new_spec("web", (), given, SettingContext())
    check_service_spec(spec)
    return spec


def shown(spec: ServiceSpec, **given: Any) -> list[str]:
    flags = {flag.replace("_", "-"): value for flag, value in given.items()}
    return list(map(show_route, changed_spec(spec, flags, SettingContext()).routes))


@pytest.mark.parametrize(
    ("text", "stored"),
    [
        (" Shop.Example.COM. ", "shop.example.com"),
        ("HTTPS://shop.test/Api/v1/", "shop.test/Api/v1"),
        ("*.Straße.example", "*.xn--strae-oqa.example"),
        ("path=api, name=shop.test, sticky, strip-path=false", "shop.test/api,sticky=true"),
        (
            "www.shop.test,redirect=https://Shop.test/,issuer=internal",
            "www.shop.test,redirect=shop.test,issuer=internal",
        ),
        ("localhost,protocol=http,issuer=auto,rate=0,max-body=1.5g", "localhost,max-body=1536m"),
        ("a.test,allow=10.0.0.1/32,allow=2001:DB8:0::/48,allow=10.0.0.1", "a.test,allow=10.0.0.1,allow=2001:db8::/48"),
        (
            "a.test,login=shop,allow-origin=B.test,allow-origin=https://b.test:443/,allow-origin=https://c.test:8443",
            "a.test,login=shop,allow-origin=https://b.test,allow-origin=https://c.test:8443",
        ),
        (ALL, ALL),
    ],
)
def test_each_route_has_one_stored_form(text: str, stored: str) -> None:
    assert show_route(parse_route(text)) == stored


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "the domain is missing"),
        ("port=80", "the domain is missing"),
        ("a.test,b.test", "for each domain"),
        ("a.test:8080", "write 'a.test,port=8080'"),
        ("192.0.2.1", "is an address"),
        ("[::1]", "is an address"),
        ("http://a.test", "leave out http://"),
        ("*.test", "not a wildcard"),
        ("a.*.test", "not a wildcard"),
        ("a_b.test", "not a domain"),
        ("a..test", "not a domain"),
        ("a" * 64 + ".test", "1 to 63"),
        ("a." * 130 + "test", "at most 253"),
        ("☃.test", "characters that domains cannot have"),
        ("a.test/../b", "not a path prefix"),
        ("a.test/b?c=d", "not a path prefix"),
        ("a.test/" + "b" * 255, "at most 255"),
        ("a.test/b,path=/c", "two paths"),
        ("a.test,port=0", "from 1 to 65535"),
        ("a.test,port=1,port=2", "port is given twice"),
        ("a.test,prot=h2c", "'prot' is not known"),
        ("a.test,protocol=tcp", "write http or h2c"),
        ("a.test,strip-path", "needs a path"),
        ("a.test,strip-auth", "needs basic-auth"),
        ("a.test,allow-origin=b.test", "needs login"),
        *(
            (f"a.test,login=shop,allow-origin={origin}", "takes one site")
            for origin in ("", "*", "*.b.test", "http://b.test", "https://b.test/c", "b.test:0", "b.test:65536")
        ),
        ("a.test,login=shop,allow-origin=b.test if TRUE", "not a domain"),
        ("a.test,login=shop" + "".join(f",allow-origin=b{number}.test" for number in range(33)), "32"),
        ("a.test,redirect=a.test", "to itself"),
        ("a.test,redirect=b.test/c", "keeps the path"),
        ("a.test,redirect=b.test,basic-auth=users", "basic-auth has no effect"),
        ("a.test,issuer=internal,certificate=c", "exclude each other"),
        ("a.test,basic-auth=", "a name is required"),
        ("a.test,allow=", "not an address or subnet"),
        ("a.test,allow=10.0.0.1/8", "write 10.0.0.0/8 or 10.0.0.1"),
        ("a.test,allow=fe80::1%eth0", "not an address or subnet"),
        ("a.test,timeout=0", "cannot be 0"),
        ("a.test,timeout=5", "written 5s"),
        ("a.test,timeout=2d", "at most 24h"),
        ("a.test,rate=" + "9" * 5000, "at most"),
        ("a.test\nb.test", "spans lines"),
    ],
    ids=lambda text: text[:40],
)
def test_bad_text_gets_one_sentence(text: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=re.escape(problem)) as caught:
        parse_route(text)
    assert str(caught.value).startswith("--domain ") and "\n" not in str(caught.value)


@pytest.mark.parametrize("seed", range(4))
def test_any_text_is_refused_or_gives_a_plain_route_that_reads_back(seed: int) -> None:
    rng, accepted = random.Random(seed), 0
    pieces = [
        *ALL.split(","),
        *" \t\n\"'\\#$%{}*.,/:=@-_0aZäß。\0\u202e\udc80",
        "https://",
        "1e9",
        "redirect=b.test",
        "1.0001s",
    ]
    for _ in range(500):
        text = ",".join(["shop.test/api", *rng.sample(ALL.split(",")[1:], rng.randint(0, 5))])
        for _ in range(rng.randint(0, 2)):
            place = rng.randint(0, len(text))
            text = text[:place] + rng.choice(pieces) + text[place + rng.randint(0, 3) :]
        try:
            route = parse_route(text)
        except InvalidArgument:
            continue
        accepted += 1
        check_route("routes", route)
        assert parse_route(show_route(route)) == route, text
        assert re.fullmatch(r"[A-Za-z0-9*._~@+/:=,-]+", show_route(route)), text
    assert accepted > 100


@pytest.mark.parametrize(
    "fields",
    [
        {"domain": "A.test"}, {"domain": "a.test\n"}, {"domain": ""}, {"path": "/a/"}, {"path": "a"}, {"path": "/a b"},
        {"port": 65536}, {"protocol": 7}, {"issuer": 7}, {"redirect": "b.test #"}, {"allow": ["10.0.0.1/32"]},
        {"allow": ["10.0.0.1"] * 257}, {"basic_auth": {"id": "x"}}, {"timeout": {"seconds": -1}}, {"rate": 2**31},
        {"max_body_bytes": 2**63}, {"label": "other", "label_text": "a.test"},
        {"label": "swarm.domain", "label_text": "b.test"},
    ],
    ids=lambda fields: str(fields)[:40],
)  # fmt: skip
def test_the_api_accepts_only_stored_forms(fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument, match=r"^routes"):
        check_route("routes", Route(**{"domain": "a.test", **fields}))


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({"mode": "replicated-job"}, "a job cannot have a domain"),
        ({"network": ["host"]}, "network host cannot have a domain"),
        ({"network": ["none"]}, "network none cannot have a domain"),
        ({"domain": ["a.test", "A.test/"]}, "a.test is named twice"),
        ({"label": ["swarm.domain=a.test,sticky"]}, "a.test is named twice"),
        ({"domain": ["a.test,issuer=internal", "a.test/b,certificate=c"]}, "only one certificate"),
        ({"domain": ["a.test,redirect=b.test", "b.test,redirect=a.test"]}, "in a circle"),
        ({"domain": [f"a{number}.test" for number in range(1025)]}, "at most 1024"),
    ],
)
def test_what_cannot_be_routed_is_refused(given: dict[str, Any], problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        service(**{"domain": ["a.test"], **given})


def test_updates_add_replace_and_remove_routes() -> None:
    spec = service(domain=["a.test", "a.test/api"], label=["swarm.domain.b=b.test", "swarm.domains=kept"])
    assert list(spec.labels) == ["swarm.domains"]
    assert shown(spec, domain=["c.test"]) == ["c.test"]
    assert shown(spec, domain_add=["a.test,sticky", "c.test"]) == [
        "b.test",
        "a.test,sticky=true",
        "a.test/api",
        "c.test",
    ]
    assert shown(spec, domain_rm=["A.test"]) == ["b.test"]
    assert shown(spec, domain_rm=["a.test/", "b.test"]) == ["a.test/api"]
    assert shown(spec, label_rm=["swarm.domain.b"]) == ["a.test", "a.test/api"]
    assert shown(spec, label_add=["swarm.domain.b=c.test"]) == ["a.test", "a.test/api", "c.test"]
    with pytest.raises(SwarmError, match=r"no such route; it has b\.test"):
        shown(spec, domain_rm=["c.test"])
    with pytest.raises(InvalidArgument, match="exclude each other"):
        shown(spec, domain=["c.test"], domain_rm=["a.test"])


def test_only_a_route_that_came_from_a_label_has_one() -> None:
    spec = service(domain=["a.test", ALL], label=["swarm.domain.b.test= C.test"])
    assert route_labels(spec) == {"swarm.domain.b.test": " C.test"}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_secrets_may_be_saved_by_any_editor(encoding: str) -> None:
    def saved(data: bytes) -> bytes:
        return f"# a comment\n\n{data.decode()}".replace("\n", " \r\n").encode(encoding)

    pem = certificate_pem("*.shop.test")
    chain, begin, key = pem.partition(b"-----BEGIN EC")
    assert pem_of(saved(begin + key + chain)) == pem
    assert users_of(saved(USERS)) == users_of(USERS) == {"ann": USERS[4:-1].decode()}
    check_contents([parse_route("a.shop.test,certificate=s")], {"s": FileSpec(data=saved(pem))})


def test_secrets_that_a_proxy_cannot_use_are_refused_without_their_content() -> None:
    pem, other = certificate_pem("*.shop.test"), certificate_pem("a.shop.test")
    chain, key = pem.partition(b"-----BEGIN EC")[0], other[other.index(b"-----BEGIN EC") :]
    for text, data, problem in [
        ("shop.test,certificate=s", pem, "is for '*.shop.test', not for shop.test"),
        ("a.b.shop.test,certificate=s", pem, "not for a.b.shop.test"),
        ("*.shop.test,certificate=s", other, "not for *.shop.test"),
        ("shop.test,certificate=s", certificate_pem(), "is for no domain"),
        ("shop.test,certificate=s", certificate_pem("shop.test", curve=ec.SECP192R1), "too weak"),
        ("a.shop.test,certificate=s", chain, "certificates: 1, keys: 0"),
        ("a.shop.test,certificate=s", chain + key, "does not belong"),
        ("a.shop.test,certificate=s", pem.replace(b"MII", b"AAA", 1), "damaged"),
        ("a.shop.test,certificate=s", pem.replace(b"EC PRIVATE", b"ENCRYPTED PRIVATE"), "has a password"),
        ("a.test,basic-auth=s", b"hunter2", "line 1 is not NAME:HASH"),
        ("a.test,basic-auth=s", USERS + b"bob:$apr1$hunter2$abc", "line 2 has no bcrypt"),
        ("a.test,basic-auth=s", USERS.replace(b"$04$", b"$13$"), "too slow"),
        ("a.test,basic-auth=s", b"bob:$6$rounds=656000$salt$" + b"a" * 86, "at most 100000 rounds"),
        ("a.test,basic-auth=s", USERS * 2, "repeats a user"),
        ("a.test,basic-auth=s", b"\n", "0 users"),
    ]:
        with pytest.raises(InvalidArgument, match=re.escape(problem)) as caught:
            check_contents([parse_route(text)], {"s": FileSpec(data=data)})
        assert str(caught.value).startswith('secret "s": ') and "hunter2" not in str(caught.value)
