"""Which keys of other people's Compose files are honoured, ignored or refused, and what a refusal says."""

import re
from collections.abc import Iterator

import pytest
from swarm.basics.errors import InvalidArgument

from orchestrator.stacks.compose.keys import MODEL
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.shapes import Items, Record, Shape, Table
from tests.support.stacks.compose import service, stack


def refusals(shape: Shape, path: str = "") -> Iterator[tuple[str, str]]:
    if shape.refusal:
        yield path, shape.refusal
    if isinstance(shape, Table | Items):
        yield from refusals(shape.item, path)
    elif isinstance(shape, Record):
        for key, field in shape.fields.items():
            yield from refusals(field, f"{path}.{key}")


def test_each_refused_key_says_why_and_what_to_write_instead() -> None:
    found = dict(refusals(MODEL))
    form = re.compile(r"[^;]+; (write|use|name|put|run|leave it out)\b[^;]*")
    assert ".services.build.privileged" in found
    assert {path: text for path, text in found.items() if not form.fullmatch(text)} == {}


@pytest.mark.parametrize(
    "keys",
    [
        "security_opt: ['apparmor:unconfined']",
        "security_opt: [seccomp=unconfined]",
        "security_opt: ['label:disable']",
        "security_opt: [systempaths=unconfined]",
        "cgroup: host",
        "cpu_shares: 512",
        "networks: {default: {ipv6_address: 'fd00::2'}}",
    ],
)
def test_a_key_that_protects_nothing_is_ignored_with_a_warning(keys: str) -> None:
    problems = Problems()
    assert service(keys, problems=problems) == service("")
    assert len(problems.warnings) == 1 and "ignored: " in problems.warnings[0]


@pytest.mark.parametrize(
    "keys",
    [
        "security_opt: ['apparmor:strict']",
        "security_opt: [seccomp=profile.json]",
        "security_opt: ['label:level:s0:c1']",
        "cpu_quota: 50000",
        "userns_mode: auto",
        "runtime: runsc",
        "memswap_limit: 1g",
        "memswap_limit: 1g\nmem_limit: 2g",
    ],
)
def test_a_protection_that_the_swarm_lacks_is_refused(keys: str) -> None:
    with pytest.raises(InvalidArgument, match=r"; (write|leave it out)"):
        service(keys)


@pytest.mark.parametrize(
    "keys", ["dns: ''", "dns_opt: ['']", "dns_search: []", "runtime: ''", "userns_mode: host", "memswap_limit: -1"]
)
def test_a_value_that_asks_for_nothing_has_no_effect(keys: str) -> None:
    problems = Problems()
    assert service(keys, problems=problems).task.container.dns == service("").task.container.dns
    assert not problems.warnings


@pytest.mark.parametrize(("written", "search"), [("''", ["."]), ("['', a.test]", ["a.test"])])
def test_an_empty_search_domain_means_none(written: str, search: list[str]) -> None:
    assert service(f"dns_search: {written}").task.container.dns.search == search


@pytest.mark.parametrize(("total", "swap"), [("1g", 0), ("3g", 2 << 30), ("-1", -1)])
@pytest.mark.parametrize("memory", ["mem_limit: 1g", "deploy: {resources: {limits: {memory: 1g}}}"])
def test_swap_is_what_memswap_limit_has_beyond_the_memory(memory: str, total: str, swap: int) -> None:
    limits = service(f"memswap_limit: {total}\n{memory}").task.limits
    assert limits.HasField("swap_bytes") and limits.swap_bytes == swap


def test_a_network_with_ipv6_keeps_its_ipv4_subnet() -> None:
    problems = Problems()
    network = "{enable_ipv6: true, ipam: {config: [{subnet: 'fd00::/64'}, {subnet: 10.8.0.0/24}]}}"
    made = stack(f"services: {{web: {{image: x}}}}\nnetworks: {{default: {network}}}", problems)
    assert made.networks[0].subnet == "10.8.0.0/24" and len(problems.warnings) == 2


def test_the_mount_options_of_a_mac_are_ignored() -> None:
    assert service("volumes: ['/srv:/srv:ro,cached']") == service("volumes: ['/srv:/srv:ro']")


def test_a_hidden_directory_without_files_becomes_a_volume() -> None:
    assert service("volumes: ['./state:/root/.state']").task.container.mounts[0].source.startswith("s_state-")


@pytest.mark.parametrize("target", ["/app/.env", "/app/.htpasswd", "/app/.state.json", "/app/.token:ro"])
def test_a_missing_hidden_file_is_refused(target: str) -> None:
    with pytest.raises(InvalidArgument, match="create the file, or name a volume"):
        service(f"volumes: ['./missing:{target}']")
