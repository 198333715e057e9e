"""Both ends of a proxy, for tests.

* `application`: a web application that runs as a task, or on loopback. `lab`: deploys it.
* `site`: a client that reaches a domain at a given address, without DNS.
* `balancer`: Cloudflare, or another load balancer in front of the proxy.
* `load`: clients that never retry, and count what is lost.
"""
