"""The error that ends the check of a domain or the order of a certificate."""

from swarm.v1.acme_pb2 import AcmeResult
from swarm.v1.site_certificates_pb2 import SiteProblem

MAX_TEXT = 500  # characters; much of the text comes from other servers


class DomainProblem(Exception):
    """Says why checking a domain, ordering its certificate or updating its DNS records has failed.

    `result` holds the problem in the form that the ACME client returns to the leader."""

    def __init__(self, kind: str, problem: str, advice: str = "", *, retry_after: float = 0.0) -> None:
        super().__init__(problem)
        self.kind = kind
        text = "".join(each if each.isprintable() else " " for each in problem[:MAX_TEXT])
        self.result = AcmeResult(problem=SiteProblem(kind=kind, problem=text, advice=advice), retry_after=retry_after)


def root_cause_text(error: BaseException) -> str:
    """Returns the text of an error's root cause. The HTTP libraries wrap that cause several times."""
    while (cause := error.__cause__ or error.__context__) is not None:
        error = cause
    return str(getattr(error, "strerror", None) or error) or type(error).__name__
