"""Orders a certificate from an ACME authority (RFC 8555), and asks when to renew one (RFC 9773)."""

import contextlib
import datetime
import tempfile
from collections.abc import Iterable, Iterator
from typing import Any

from acme import challenges, crypto_util, errors, messages
from acme.client import ClientNetwork, ClientV2
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from josepy.errors import Error as JoseError
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from swarm.v1.acme_pb2 import AcmeJob, Issued
from swarm.version import VERSION

from orchestrator.core.identity.authority import key_pem
from orchestrator.features.https.client import dns_provider
from orchestrator.features.https.client.problems import DomainProblem, root_cause_text
from orchestrator.features.https.client.trust import TrustingAdapter
from orchestrator.features.https.issuers import issuer_host
from orchestrator.features.https.orders import ORDER_FAILED, UNREACHABLE
from orchestrator.features.https.upkeep import RATE_LIMIT

REQUEST_TIMEOUT = 30  # seconds
ISSUE_TIMEOUT = datetime.timedelta(minutes=3)
DEFAULT_RETRY_AFTER = 3600  # seconds after a rate limit that names no time


class HttpChallengeFailed(DomainProblem):
    """The authority did not validate the domain by HTTP-01."""


def order_certificate(job: AcmeJob, domain: str, *, by_dns: bool = False) -> Issued:
    """Orders a certificate for the domain, with the challenge DNS-01 if `by_dns` is set, and HTTP-01 otherwise.

    Raises DomainProblem."""
    key = ec.generate_private_key(ec.SECP256R1())
    with _acme_client(job, by_dns=by_dns) as client, contextlib.ExitStack() as records:
        _register_or_log_in(client, job.spec.email)
        placed = client.new_order(crypto_util.make_csr(key_pem(key), [domain]))
        wanted = challenges.DNS01 if by_dns else challenges.HTTP01
        for authorization in placed.authorizations:
            if authorization.body.status == messages.STATUS_VALID:  # by an earlier order
                continue
            challenge = next((each for each in authorization.body.challenges if isinstance(each.chall, wanted)), None)
            if challenge is None:
                failure = DomainProblem if by_dns else HttpChallengeFailed
                raise failure(ORDER_FAILED, f"the authority does not offer the challenge {wanted.typ}")
            response, proof = challenge.response_and_validation(client.net.key)
            if by_dns:  # for HTTP-01, the proxies derive the proof from the request
                records.enter_context(dns_provider.publish_txt_record(job, domain, proof))
            if challenge.status == messages.STATUS_PENDING:  # else a former leader has answered it
                client.answer_challenge(challenge, response)
        chain = client.poll_and_finalize(placed, datetime.datetime.now() + ISSUE_TIMEOUT).fullchain_pem.encode()
        leaf = x509.load_pem_x509_certificates(chain)[0]
    if leaf.public_key() != key.public_key():
        raise DomainProblem(ORDER_FAILED, "the authority sent a certificate that does not match the ordered key")
    return Issued(chain_pem=chain, private_key_pem=key_pem(key), expires=leaf.not_valid_after_utc.timestamp())


def suggested_renewal_times(job: AcmeJob, domains: Iterable[str]) -> dict[str, float]:
    """Asks the authority when to renew the certificate of each domain. Returns the times by domain.

    It stops at the first error. A domain without a suggestion keeps the renewal time that follows from its
    certificate's validity."""
    issued, suggested = [domain for domain in domains if job.chains[domain]], {}
    if issued:
        with contextlib.suppress(DomainProblem), _acme_client(job) as client:
            for domain in issued:
                if at := client.renewal_time(job.chains[domain])[0]:
                    suggested[domain] = at.timestamp()
    return suggested


def _register_or_log_in(client: ClientV2, email: str) -> None:
    """Registers the ACME account, or logs in to the existing one.

    The key identifies the account, so the swarm stores nothing else of it."""
    if client.external_account_required():
        raise DomainProblem(
            ORDER_FAILED, "the authority requires an external account binding", "choose another --acme-directory"
        )
    try:
        client.new_account(messages.NewRegistration.from_data(email=email or None, terms_of_service_agreed=True))
    except errors.ConflictError as known:
        account = client.query_registration(
            messages.RegistrationResource(uri=known.location, body=messages.Registration())
        )
        if email and account.body.emails != (email,):
            client.update_registration(account, messages.Registration.from_data(email=email))


@contextlib.contextmanager
def _acme_client(job: AcmeJob, *, by_dns: bool = False) -> Iterator[ClientV2]:
    """Yields a client for the job's ACME authority. Turns the errors of the block into a DomainProblem."""
    key = JWKEC(key=load_pem_private_key(job.account_key_pem, None))
    network = ClientNetwork(key, alg=ES256, user_agent=f"swarmctl/{VERSION}", timeout=REQUEST_TIMEOUT)
    network.session.mount("https://", TrustingAdapter())
    responses: list[Any] = []  # the library's errors lack the status and the headers
    network.session.hooks["response"].append(lambda response, **_: responses.append(response))
    with tempfile.NamedTemporaryFile("w") as bundle, network.session:
        if job.spec.ca_pem:
            print(job.spec.ca_pem, file=bundle, flush=True)
            network.verify_ssl = bundle.name  # type: ignore[assignment]
        try:
            yield ClientV2(ClientV2.get_directory(job.spec.directory, network), network)
        except (errors.Error, JoseError, OSError, ValueError, LookupError, AttributeError, TypeError) as error:
            response = responses[-1] if responses else None
            raise _problem_from_error(issuer_host(job.spec.directory), error, response, by_dns=by_dns) from error


def _problem_from_error(host: str, error: Exception, response: Any, *, by_dns: bool) -> DomainProblem:
    if response is None:
        advice = "check --acme-directory and the leader's connection; a private authority may need --acme-ca"
        return DomainProblem(UNREACHABLE, f"{host} cannot be reached: {root_cause_text(error)}", advice)
    if isinstance(error, OSError) and not isinstance(error, ValueError):  # bad JSON is both
        return DomainProblem(UNREACHABLE, f"the connection to {host} broke: {root_cause_text(error)}")
    refusal = _acme_error_in(error)
    code = refusal.code if refusal is not None else None
    is_down = response.status_code >= 500 or code == "serverInternal"
    is_limited = not is_down and (response.status_code == 429 or code == "rateLimited")
    retry_at = ClientV2.retry_after(response, DEFAULT_RETRY_AFTER if is_limited else 0)
    wait = 0.0 if response.ok else (retry_at - datetime.datetime.now()).total_seconds()
    if refusal is not None:
        text = f"{host} says: {refusal.detail or refusal.description or refusal.typ}"
    elif is_down:
        text = f"{host} is not available (HTTP {response.status_code})"
    elif isinstance(error, errors.TimeoutError):
        text = f"{host} did not finish the order in time"
    else:
        text = f"{host} did not respond as an ACME server does (HTTP {response.status_code}, {type(error).__name__})"
    if is_down or is_limited:
        return DomainProblem(UNREACHABLE if is_down else RATE_LIMIT, text, retry_after=wait)
    # An authority may also leave a challenge pending while it retries.
    if not isinstance(error, errors.ValidationError | errors.TimeoutError) or code == "caa":
        return DomainProblem(ORDER_FAILED, text, retry_after=wait)
    if by_dns:
        return DomainProblem(
            ORDER_FAILED, text, "check that the DNS provider serves the domain's record _acme-challenge"
        )
    advice = "check that the domain's records and port 80 can be reached from the internet"
    return HttpChallengeFailed(ORDER_FAILED, text, advice)


def _acme_error_in(error: Exception) -> messages.Error | None:
    if isinstance(error, errors.ValidationError):
        return next(each.error for failed in error.failed_authzrs for each in failed.body.challenges if each.error)
    if isinstance(error, errors.IssuanceError):
        return error.error
    return error if isinstance(error, messages.Error) else None
