"""No redirect leads from a preview to production."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote, unquote

import pytest

from tests.support.https.proxy_node import Node, service, snapshot, task

STATUSES = {
    "https://shop.test/wp-login.php?a=1,2": 403,
    "http://SHOP.test:8080": 403,
    "//shop.test": 403,
    "https://ann.shops.test/": 403,
    "https://pr.shop.test/": 302,
    "https://shop.test.example/": 302,
    "https://login.test/?back=https://shop.test/": 302,
    "/shop.test": 302,
}


class Redirecting(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(302)
        self.send_header("Location", unquote(self.path.removeprefix("/?")))
        self.send_header("Content-Length", "0")
        self.end_headers()


@pytest.mark.slow
def test_the_proxy_refuses_redirects_to_the_original(node: Node) -> None:
    routes = "pr.shop.test", "www.pr.test,redirect=shop.test"
    clone = service("pr", *routes, original_domains=["shop.test", "*.shops.test"])
    with ThreadingHTTPServer(("127.0.0.1", 0), Redirecting) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        node.apply(snapshot([clone], [task("pr", "one", server.server_port)]))
        found = {url: node.site("pr.shop.test").request(f"/?{quote(url)}").status for url in STATUSES}
        server.shutdown()
    assert found == STATUSES
    assert b"redirects to shop.test, which is production" in node.site("www.pr.test").request().body
