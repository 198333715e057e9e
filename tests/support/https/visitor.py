"""A client that keeps cookies and follows redirects between the domains of a proxy, for logins without a browser."""

import re
from collections import defaultdict
from urllib.parse import urljoin, urlsplit

from tests.support.https.site import Response, Site
from tests.support.lab import TestLab
from tests.support.waiting import eventually


def enable_console(lab: TestLab, domain: str) -> None:
    """Returns when it answers at the first manager."""
    lab.swarmctl("console", "enable", f"--domain={domain}")
    eventually(lambda: Site(domain, lab.host("m1").address).request().status == 303, timeout=120)


def invitation_link(lab: TestLab, user: str, *flags: str) -> str:
    (link,) = re.findall(r"https://\S+", lab.swarmctl("user", "invite", user, *flags))
    return link


class Visitor:
    """All requests go to `address`. `visited` has the URL of each."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.cookies: dict[str, dict[str, str]] = defaultdict(dict)  # by host
        self.visited: list[str] = []

    def cookie_header(self, host: str) -> str:
        return "; ".join(f"{name}={value}" for name, value in self.cookies[host].items() if value)

    def request(self, url: str, body: bytes | None = None, **headers: str) -> Response:
        """Follows no redirect."""
        host = urlsplit(url).netloc
        own = {"Cookie": self.cookie_header(host), **({} if body is None else {"Origin": f"https://{host}"})}
        self.visited.append(url)
        response = Site(host, self.address).request(url.removeprefix(f"https://{host}"), body, own | headers)
        for cookie in response.headers.get_all("set-cookie", []):
            name, _, value = cookie.partition(";")[0].partition("=")
            self.cookies[host][name] = value
        return response

    def open(self, url: str, body: bytes | None = None) -> Response:
        for _ in range(20):
            response = self.request(url, body)
            if "location" not in response.headers:
                return response
            url, body = urljoin(url, response.headers["location"]), None
        raise AssertionError(f"too many redirects: {self.visited}")

    def log_in(self, link: str) -> Response:
        """Presses the button on the page of a link."""
        url, _, form = link.strip().partition("?")
        return self.open(url, form.encode())
