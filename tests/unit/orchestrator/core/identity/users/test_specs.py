"""Which users and identity providers are refused, and with which sentence."""

from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.v1.users_pb2 import IdentityProviderSpec, JobTrust, UserSpec

from orchestrator.core.identity.authority import MAX_CA_BYTES
from orchestrator.core.identity.users.specs import (
    check_provider_spec,
    check_provider_update,
    check_user_spec,
)
from orchestrator.core.store import Snapshot
from orchestrator.validation.users import check_user_name


def provider(**fields: Any) -> IdentityProviderSpec:
    return IdentityProviderSpec(**{"name": "corp", "issuer": "https://login.test", "client_id": "swarm", **fields})


@pytest.mark.parametrize("name", ["", "_ann", "ann b", "git:shop", "ann\n", "a" * 65])
def test_a_wrong_name_is_refused_with_the_whole_rule(name: str) -> None:
    with pytest.raises(InvalidArgument, match=r"is no name for a user; write up to 64 .* begin with a letter or digit"):
        check_user_name(name)


@pytest.mark.parametrize(
    "url",
    ["", "login.test", "http://login.test", "https://a@login.test", "https://login.test?a", "https://login.test#a"],
)
def test_an_issuer_needs_a_plain_url_with_https(url: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^--issuer: write the issuer's URL with HTTPS"):
        check_provider_spec(provider(issuer=url))
    with pytest.raises(InvalidArgument, match=r"^--job-issuer: write the issuer's URL with HTTPS"):
        check_user_spec(UserSpec(jobs=JobTrust(issuer=url, claims={"id": "7"})))


@pytest.mark.parametrize(
    ("spec", "sentence"),
    [
        (provider(device_client_secret="hush"), "--device-client-secret-file: name its client with --device-client-id"),
        (provider(ca_pem="x" * (MAX_CA_BYTES + 1)), "--issuer-ca: the file has more than 32768 bytes; give only"),
    ],
)
def test_a_wrong_setting_of_a_provider_names_its_flag(spec: IdentityProviderSpec, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        check_provider_spec(spec)


def test_another_issuer_cannot_take_over_the_users_of_a_provider() -> None:
    check_provider_update(Snapshot(), provider(), provider(client_id="other"))
    with pytest.raises(InvalidArgument, match="cannot change; create another provider"):
        check_provider_update(Snapshot(), provider(), provider(issuer="https://other.test"))


def test_a_group_gets_no_rights_in_a_team_that_does_not_exist_yet() -> None:
    with pytest.raises(NotFound, match="shop"):
        check_provider_update(Snapshot(), provider(), provider(groups={"devs": {"teams": [{"team": "shop"}]}}))
