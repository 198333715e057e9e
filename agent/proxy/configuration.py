"""HAProxy's configuration as a pure function of the checked routes.

A frontend finds the route in two maps, first the domain and then the longest path. Each route is a backend, which has
the rules for its options. So a request pays only for the options of its own route.

Servers, maps and certificates can change while HAProxy runs (`commands`). All else needs a reload: a new process takes
over the ports, and the old one finishes its open requests and WebSockets. The old process still has idle connections
of clients. It passes their next request to the new process, so it never uses its outdated routes and tasks.

All paths are relative to the proxy's directory.

Ambiguous paths are refused, not normalized. Frameworks disagree on `..`, `//`, `;` and encoded slashes, and some need them
unchanged.

The `Host` need not match the TLS name. Browsers reuse an HTTP/2 connection for all names of its certificate, and outer load
balancers for all sites. No guard depends on the TLS name.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from swarm.basics.clock import seconds_of
from swarm.rules.traffic import PLACEHOLDER
from swarm.specs.https.proxies import CHALLENGE_PATH, HEALTH_PATH, PROXY_PORTS
from swarm.specs.https.routes import MAX_HELD
from swarm.v1.routes_pb2 import ROUTE_PROTOCOL_H2C, ProxySpec, Route

from agent.proxy import logins
from agent.proxy.responses import answer, error_file
from agent.proxy.sites import Site, Sites
from agent.proxy.traffic import access_log, counters

MAIN = "haproxy.cfg"
CERTIFICATES = "certificates.list"
CHROOT = "root"
CONSOLE_SOCKET = "console.sock"  # in CHROOT
PAGE_SUFFIX = ".page"
SOCKET_VARIABLE = "SWARM_PROXY_SOCKET"  # in HAProxy's environment: the descriptor of the runtime API's socket
CLOSING = "proc.closing"  # a variable of HAProxy; while it is true, the health path fails

_CANARY_CHOICES = 16  # requests that ask for the canary are spread over at most this many of its tasks
_HAS_TOKEN = "{ var(txn.token) -m found }"  # the request may be a challenge for an order of the swarm
_HOST = "'^[A-Za-z0-9._-]+(:[0-9]*)?$'"  # a task could read another name in `a,b` or `a:1@b`
_DOMAIN_OF_HOST = "field(1,:),lower,rtrim(.)"
_TRUSTED = "{ src -f trusted.list }"
_TRUSTED_HOPS = 3  # outer load balancers in a row
_UNAVAILABLE = "The service is not available. Try again later."
_STATUS_503 = "503 Service Unavailable"
_MAINTENANCE = "The service is down for maintenance. Try again later."
_HTML = "text/html; charset=utf-8"
_FLEXIBLE = "Cloudflare reaches this site without TLS. Set its SSL/TLS mode to Full (strict)."

_GLOBAL = (
    f"chroot {CHROOT}",
    "noreuseport",  # or a port that another program has would be shared with it
    "fd-hard-limit 131072",
    f'stats socket "fd@${{{SOCKET_VARIABLE}}}" level admin expose-fd listeners',
    "ssl-load-extra-files none",  # or the certificate of `a.test.ocsp` would be read as a part of that of `a.test`
    "ssl-default-bind-options ssl-min-ver TLSv1.2",
    "ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20",
    f"tune.h2.initial-window-size {4 << 20}",  # bytes of an upload for each round trip; as Linux's largest send buffer
    f"tune.bufsize {40 << 10}",  # all headers must fit: 32 KiB of the client, our own, and HAProxy's reserve
)
_DEFAULTS = (
    "mode http",
    "balance roundrobin",
    "option idle-close-on-response",  # a client may be sending a request while its idle connection is closed
    "timeout http-request 30s",
    "timeout http-keep-alive 2m",
    "timeout client 1h",
    "timeout client-fin 30s",
    "timeout server 1h",
    "timeout tunnel 24h",
    # Only connections are retried, because a task may have processed a request. Without another task, each retry
    # waits for the connect timeout.
    "timeout connect 1s",
    "retries 10",
    "option redispatch 1",
    "timeout check 1s",  # without it, a check waits for its connection as long as `inter`
    # A task's node may die without closing its connections.
    "option srvtcpka",
    "srvtcpka-idle 10s",
    "srvtcpka-intvl 5s",
    "srvtcpka-cnt 3",
    "errorfile 503 503.http",
)
# The managers decide which tasks serve. The check only takes out a task that stopped accepting connections, so it is
# rare until a connection fails. Servers that are added at run time reuse no connections without the pool's options.
_SERVER = (
    "check inter 10m fastinter 1s downinter 500ms rise 1 fall 2 observe layer4 error-limit 1 on-error fail-check "
    "pool-max-conn 1000 pool-purge-delay 500ms"
)


@dataclass(frozen=True)
class ProxyHost:
    """What the configuration needs to know about the host."""

    uid: int
    gid: int
    addresses: Sequence[str] = ("0.0.0.0",)
    ports: tuple[int, int] = PROXY_PORTS  # HTTP and HTTPS
    closed_port: int = 1  # nothing listens there on loopback; only root could


@dataclass(frozen=True)
class BackendServer:
    settings: str  # the address and the options
    weight: int = 1
    enabled: bool = True


@dataclass(frozen=True)
class Configuration:
    # A change of these two needs a reload.
    fixed_files: Mapping[str, str]
    backends: Mapping[str, str]  # their sections without the servers
    servers: Mapping[str, BackendServer]  # by BACKEND/NAME
    maps: Mapping[str, Mapping[str, str]]  # by the name of the file
    certificates: Mapping[str, str] = field(repr=False)  # by domain

    def files(self) -> dict[str, str]:
        """The content of each file, by its name."""
        sections = {name: [text] for name, text in self.backends.items()}
        for path, server in self.servers.items():
            backend, name = path.split("/")
            state = "" if server.enabled else " disabled"
            sections[backend].append(f"  server {name} {server.settings} weight {server.weight}{state}\n")
        return {
            **self.fixed_files,
            MAIN: self.fixed_files[MAIN] + "".join(text for section in sections.values() for text in section),
            CERTIFICATES: "".join(f"{certificate_file(domain)} {domain}\n" for domain in sorted(self.certificates)),
            **{certificate_file(domain): pem for domain, pem in self.certificates.items()},
            **{name: "".join(f"{key} {value}\n" for key, value in map_.items()) for name, map_ in self.maps.items()},
        }

    def with_tasks_of(self, newer: Configuration) -> Configuration:
        """The same routes and certificates, with newer tasks and logins. A route that `newer` lacks has no tasks."""
        servers = {path: server for path, server in newer.servers.items() if path.partition("/")[0] in self.backends}
        maps = {name: newer.maps[name] for name in ("tasks.map", logins.MAP)}
        return replace(self, servers=servers, maps={**self.maps, **maps})


@dataclass
class _Paths:
    """What a route must know about the other routes of its domain."""

    exist: bool = False  # some route has a path
    have_login: bool = False  # browsers send its cookie to all routes of the domain
    guards: Counter[str] = field(default_factory=Counter)  # the number of guarded routes, by `_plain_prefix`


def certificate_file(domain: str) -> str:
    """The path of a domain's certificate. It has no suffix, because a domain may be almost as long as the name of a file."""
    return f"certificates/{domain.replace('*', '_')}"


def _page_file(site: Site) -> str:
    return site.backend + PAGE_SUFFIX


def configuration_of(sites: Sites, spec: ProxySpec, host: ProxyHost) -> Configuration:
    routes = [site for _, site in sorted(sites.routes.items())]
    by_domain: dict[str, _Paths] = defaultdict(_Paths)
    for site in routes:
        by_domain[site.route.domain].exist |= bool(site.route.path) and not site.is_console
        by_domain[site.route.domain].have_login |= bool(site.route.login)
        if site.is_guarded:
            by_domain[site.route.domain].guards[_plain_prefix(site)] += 1
    main = [
        _section("global", *_GLOBAL, f"uid {host.uid}", f"gid {host.gid}"),
        _section("defaults", *_DEFAULTS),
        counters.TABLES,
        logins.TABLE,
        access_log.RING if spec.access_log else "",
        *(_section(f"frontend {scheme}", *_frontend(scheme, sites, spec, host)) for scheme in ("http", "https")),
        *(_section(f"backend next-{scheme}", *_successor(scheme)) for scheme in ("http", "https")),
        *(_section(f"userlist {site.backend}", *_users(site)) for site in routes if site.users),
    ]
    certified = {
        domain: "yes"
        for domain in by_domain
        if domain in sites.certificates or f"*.{domain.partition('.')[2]}" in sites.certificates
    }
    return Configuration(
        fixed_files={
            MAIN: "".join(main),
            "503.http": error_file(_STATUS_503, f"{_UNAVAILABLE}\n"),
            **{_page_file(site): error_file(_STATUS_503, site.page, _HTML) for site in routes if site.page},
            counters.BUCKETS_FILE: counters.BUCKETS,
            "trusted.list": "".join(f"{subnet}\n" for subnet in sites.trusted),
            "domains.map": "".join(f"{domain} {domain}\n" for domain in by_domain),
            "routes.map": "".join(f"{site.route.domain}{site.route.path}/ {site.backend}\n" for site in routes),
            "guards.map": "".join(
                f"{domain}{prefix} {len(prefix)}\n" for domain, paths in by_domain.items() for prefix in paths.guards
            ),
            "overriding.list": "".join(
                f"{site.backend}\n" for site in routes if site.route.path == HEALTH_PATH or _takes_challenges(site)
            ),
        },
        backends={
            site.backend: _section(
                f"backend {site.backend}", *_backend(site, by_domain[site.route.domain], sites.thumbprint)
            )
            for site in routes
        },
        servers={f"{site.backend}/{name}": server for site in routes for name, server in _servers(site, host)},
        maps={
            "certified.map": certified,
            "unchallenged.map": dict.fromkeys(sorted(sites.unchallenged), "yes"),
            "tasks.map": dict(entry for site in routes for entry in _choices(site)),
            logins.MAP: sites.logins,
        },
        certificates=sites.certificates,
    )


def _section(title: str, *lines: str) -> str:
    return f"\n{title}\n" + "".join(f"  {line}\n" for line in lines)


def _frontend(scheme: str, sites: Sites, spec: ProxySpec, host: ProxyHost) -> Iterator[str]:
    secure = scheme == "https"
    tls = f" ssl crt-list {CERTIFICATES} strict-sni alpn h2,http/1.1" if secure else ""
    for address in host.addresses:
        yield f"bind {address}:{host.ports[secure]}{' v6only' if ':' in address else ''}{tls}"
    yield f"bind unix@{CHROOT}/{scheme}.sock accept-proxy uid {host.uid} mode 600"
    yield "option clitcpka"
    if sites.trusted:
        yield "timeout http-keep-alive 16m"  # Cloudflare reuses a connection that has been idle for up to 15 minutes
    if spec.proxy_protocol and sites.trusted:
        yield f"tcp-request connection expect-proxy layer4 if {_TRUSTED}"
    yield "http-request allow if { stopping }"  # skips all rules, so the request has no route
    yield "http-request set-header x-request-id %[uuid] unless { req.fhdr(x-request-id),length gt 0 }"
    if spec.access_log:
        yield from access_log.RULES
    yield from _routing(wildcards=any(name.startswith("*") for name in sites.routes))
    yield from _built_in_paths(sites.thumbprint)
    # In a tunnel to a task, a client could send requests that no rule sees.
    yield f"{answer(405, 'CONNECT is not allowed.')} if METH_CONNECT"
    yield "http-request del-header upgrade if { req.hdr(upgrade) -i -m beg h2 }"
    yield from _client(scheme, trusting=bool(sites.trusted))
    yield f"{answer(404, 'No site has this address.')} unless {{ var(txn.route) -m found }}"
    if not secure:
        plain = "{ req.hdr(x-forwarded-proto) -m str http }"
        waiting = answer(503, "This site has no certificate yet. Try again later.")
        yield f"{waiting} if {plain} !{{ var(txn.domain),map_str(certified.map) -m found }}"
        yield f"{answer(403, _FLEXIBLE)} if {plain} {{ req.fhdr(cf-visitor) -m sub https }}"  # a redirect would loop
        yield f"http-request redirect prefix https://%[var(txn.host)] code 308 if {plain}"
    yield "use_backend %[var(txn.route)]"
    yield f"default_backend next-{scheme}"


def _built_in_paths(thumbprint: str) -> Iterator[str]:
    """Answers health checks and challenges, unless a route names their path. Load balancers may send them with TLS."""
    yield "acl overridden var(txn.route) -m str -f overriding.list"
    yield f"acl health path {HEALTH_PATH}"
    yield f"{answer(503, 'shutting down')} if health !overridden {{ var({CLOSING}) -m bool }}"
    yield f"{answer(200, 'ok')} if health !overridden"
    yield f"acl challenge path_reg '^{re.escape(CHALLENGE_PATH)}/[A-Za-z0-9_-]+$'"
    yield "acl unchallenged var(txn.domain),map_str(unchallenged.map) -m found"
    yield "http-request set-var(txn.token) path,field(-1,/) if challenge !unchallenged"
    if thumbprint:
        yield f"http-request {_proof(thumbprint)} if {_HAS_TOKEN} !overridden"


def _proof(thumbprint: str) -> str:
    return f'return status 200 content-type text/plain lf-string "%[var(txn.token)].{thumbprint}"'


def _takes_challenges(site: Site) -> bool:
    return f"{site.route.path}/".startswith(f"{CHALLENGE_PATH}/")


def _client(scheme: str, *, trusting: bool) -> Iterator[str]:
    """Finds the client's address, and replaces the headers that a client could forge."""
    if trusting:
        yield f"http-request set-var(txn.proto) req.hdr(x-forwarded-proto,-1),lower if {_TRUSTED}"
        yield f"http-request set-var(txn.outer_host) req.hdr(x-forwarded-host,-1) if {_TRUSTED}"
        vouched = _TRUSTED
        for hop in range(1, _TRUSTED_HOPS + 1):
            address = f"req.hdr_ip(x-forwarded-for,-{hop})"
            yield f"http-request set-src {address} if {vouched}"
            vouched += f" {{ {address} -m found }}"  # the client may have written what precedes an entry like `unknown`
    # Many frameworks read an underscore in a header's name as a hyphen.
    yield "http-request del-header '^(x[-_]forwarded[-_]|x[-_]real[-_]ip$|forwarded$)' -m reg"
    yield "http-request add-header x-forwarded-for %[src]"
    yield "http-request add-header x-real-ip %[src]"
    yield "http-request add-header x-forwarded-host %[req.hdr(host)]"
    yield f"http-request add-header x-forwarded-proto {scheme}"
    if trusting:
        yield "http-request set-header x-forwarded-proto https if { var(txn.proto) -m str https }"
        yield from _outer_host()


def _outer_host() -> Iterator[str]:
    """The rules that keep an outer load balancer's X-Forwarded-Host if it leads to the same service.

    Most load balancers pass on the client's header, so no other value counts."""
    service = "field(1,.)"  # of a backend's name
    outer = f"var(txn.outer_host),{_DOMAIN_OF_HOST},concat(,txn.path,/),map_beg(routes.map),{service}"
    yield f"http-request set-var(txn.outer_service) {outer} if {{ var(txn.outer_host) -m reg {_HOST} }}"
    same = f"{{ var(txn.route),{service},strcmp(txn.outer_service) eq 0 }}"
    yield f"http-request set-header x-forwarded-host %[var(txn.outer_host)] if {same}"


def _routing(*, wildcards: bool) -> Iterator[str]:
    """Sets `txn.route`, if the request has one."""
    yield f"http-request set-var(txn.host) req.hdr(host),{_DOMAIN_OF_HOST} if {{ req.fhdr(host) -m reg {_HOST} }}"
    yield "http-request set-var(txn.domain) var(txn.host),map_str(domains.map)"
    if wildcards:
        wildcard = "var(txn.host),regsub('^[a-z0-9_-]+[.]','*.'),map_str(domains.map)"
        yield f'http-request set-var(txn.domain) "{wildcard}" unless {{ var(txn.domain) -m found }}'
    yield "http-request set-var(txn.path) path"
    yield "http-request set-var(txn.route) var(txn.domain),concat(,txn.path,/),map_beg(routes.map)"


def _successor(scheme: str) -> Iterator[str]:
    """Leads to the newest process. It has the same path, as seen from the chroot."""
    yield "timeout server 24h"
    yield "http-reuse never"
    yield "http-request set-log-level silent"  # the newest process logs it
    yield "use-server h2 if { fc_http_major eq 2 } !{ req.hdr(upgrade) -m found }"
    yield f"server h1 unix@/{scheme}.sock send-proxy-v2"
    yield f"server h2 unix@/{scheme}.sock send-proxy-v2 proto h2 weight 0"


def _users(site: Site) -> Iterator[str]:
    return (f"user '{name}' password '{hashed}'" for name, hashed in sorted(site.users.items()))


def _backend(site: Site, paths: _Paths, thumbprint: str) -> Iterator[str]:  # noqa: C901
    route = site.route
    yield from logins.track_streams(route)
    yield from logins.share_responses(route)
    yield from _private_responses(site)  # before the counters, which skip later rules for responses
    yield from () if site.in_maintenance else counters.RULES  # maintenance is no failure
    if site.closed:
        return
    if site.is_console:
        yield from (*_limits(route), *logins.IDENTIFY)
        return
    if paths.exist:
        yield from _unambiguous_path(site, paths)
    yield from _redirects_of_clone(site)
    if route.redirect:
        yield "http-request set-var(txn.port) req.hdr(host),field(2,:),add(0) if { req.hdr(host) -m reg ':[0-9]+$' }"
        yield f"http-request redirect prefix https://{route.redirect} code 308 unless {{ var(txn.port) -m found }}"
        yield f"http-request redirect prefix https://{route.redirect}:%[var(txn.port)] code 308"
        return
    if thumbprint and _takes_challenges(site):  # a token that no task knows may be the swarm's
        yield f"http-request {_proof(thumbprint)} if {_HAS_TOKEN} {{ nbsrv eq 0 }}"
        yield f"http-response {_proof(thumbprint)} if {_HAS_TOKEN} !{{ status 200 }}"
    yield from _limits(route)
    if route.login:
        yield from logins.admit(route)
    if paths.have_login:
        yield from logins.STRIP_COOKIE
    if site.users:
        yield f"http-request auth realm {route.domain} unless {{ http_auth({site.backend}) }}"
    yield from _downtime(site)
    if route.strip_auth:
        yield "http-request del-header authorization"
    if route.strip_path:
        yield f"http-request replace-path '^.{{{len(route.path)}}}/?(.*)' '/\\1'"
        yield f"http-request add-header x-forwarded-prefix {route.path}"
    if route.protocol == ROUTE_PROTOCOL_H2C:  # Kestrel refuses the scheme `https` on a connection without TLS
        yield "http-request set-uri http://%[req.hdr(host)]%[pathq]"
    if route.timeout.ByteSize():
        yield f"timeout server {round(seconds_of(route.timeout) * 1000)}ms"
    yield from _task_choice(site)
    yield "option tcp-check"
    yield "tcp-check connect linger"  # many servers log a connection that is reset


def _redirects_of_clone(site: Site) -> Iterator[str]:
    """The rules that refuse a clone's redirects to production.

    A cloned database may name production's URL. A tester who followed it would edit the live site."""
    for domain in site.original_domains:
        host = re.escape(domain).replace(r"\*", "[^./]+")
        text = f"This preview redirects to {domain}, which is production. Configure its own URL."
        if re.fullmatch(host, site.route.redirect):
            yield answer(403, text)
        url = f"^(https?:)?//([^/?#]*@)?{host}[.]?([:/?#]|$)"
        yield f"{answer(403, text, 'http-response')} if {{ status 300:399 }} {{ res.fhdr(location) -i -m reg '{url}' }}"


def _downtime(site: Site) -> Iterator[str]:
    """The rules for a site that is in maintenance or has no task.

    They follow the guards. Each retry at the placeholder takes a second."""
    if site.page:
        yield f"errorfile 503 {_page_file(site)}"
    unavailable = "http-request return status 503 default-errorfiles"
    if site.in_maintenance:
        yield unavailable if site.page else answer(503, _MAINTENANCE)
    elif site.route.hold.seconds:
        yield f"retries {site.route.hold.seconds}"
        has_no_task = f"{{ str({PLACEHOLDER}@{site.backend}),map_str(tasks.map) -m found }}"
        yield f"{unavailable} if {has_no_task} {{ be_conn gt {MAX_HELD} }}"


def _private_responses(site: Site) -> Iterator[str]:
    """The rules that mark the responses of a guarded site as private.

    A shared cache would serve a response to clients that met no guard. CDNs prefer their own headers to Cache-Control."""
    if site.users or site.route.login or site.route.allow:
        rule = "http-after-response"
        yield f"{rule} del-header '(.-cache-control|^surrogate-control|^edge-control|^x-accel-expires)$' -m reg"
        yield f"{rule} replace-value cache-control '(?i)^(public|s-maxage|private)(=.*)?$' private"
        yield f"{rule} add-header cache-control private unless {{ res.hdr(cache-control) -m str private }}"


def _unambiguous_path(site: Site, paths: _Paths) -> Iterator[str]:
    """Refuses paths that a task could read as those of another route, as in `/a/../admin`, `//admin` or `/%41dmin`.

    Other paths reach the task unchanged."""
    refuse = answer(400, "The path is ambiguous.")
    separators = r"regsub('[;#?][^/\x5c]*','',g),regsub('[/\x5c]+','/',g)".replace("\\", "\\\\")
    yield f'http-request set-var(txn.plain) "path,url_dec,lower,concat(/),{separators}"'
    yield f"{refuse} if !{{ var(txn.plain) -m found }} || {{ var(txn.plain) -m sub /../ /./ }} || {{ path_sub %00 }}"
    prefix = _plain_prefix(site)
    has_guarded_twin = paths.guards[prefix] > site.is_guarded  # its path differs only in case
    if has_guarded_twin or len(paths.guards) > site.is_guarded:
        yield f"{refuse} if {{ path_reg '^/[/\\x5c]' }}"  # URL parsers read `//x/admin` as a host and `/admin`
        longest_guard = "var(txn.domain),concat(,txn.plain),map_beg_int(guards.map,0)"
        yield f"{refuse} if {{ {longest_guard} {'ge' if has_guarded_twin else 'gt'} {len(prefix)} }}"


def _plain_prefix(site: Site) -> str:
    return f"{site.route.path.lower()}/"


def _limits(route: Route) -> Iterator[str]:
    if route.allow:
        yield from (f"acl allowed src {subnet}" for subnet in route.allow)
        yield f"{answer(403, 'Your address is not allowed.')} unless allowed"
    if route.rate:
        yield "stick-table type ipv6 size 100k expire 10s store gpc0,gpc0_rate(1s)"
        yield "http-request track-sc0 src"
        yield f"{answer(429, 'Too many requests.')} hdr retry-after 1 if {{ sc0_gpc0_rate ge {route.rate} }}"
        yield "http-request sc-inc-gpc0(0)"  # refused requests do not count
    if route.max_body_bytes:
        too_large = answer(413, f"The body is larger than {route.max_body_bytes} bytes.")
        yield f"{too_large} if {{ req.hdr_val(content-length) gt {route.max_body_bytes} }}"
        # HAProxy cannot count a body while it passes. In HTTP/2, only the first byte shows that there is one.
        no_length = answer(411, "The request needs a Content-Length.")
        yield "acl sized req.hdr(content-length) -m found"
        yield f"{no_length} if {{ req.hdr(transfer-encoding) -m found }}"
        yield "http-request wait-for-body time 30s at-least 1 if !sized !{ req.hdr(upgrade) -m found }"
        yield f"{no_length} if !sized {{ req.body_len gt 0 }}"


def _task_choice(site: Site) -> Iterator[str]:
    """Lets a request choose its task among those of `_choices`."""
    choose = "http-request set-var(txn.task) {},concat(@" + site.backend + "),map_str(tasks.map)"
    if site.route.sticky:
        cookie = f"swarm-{site.backend.rpartition('.')[2]}"
        attributes = f"Path={site.route.path or '/'}; Secure; HttpOnly; SameSite=Lax"
        yield f"http-request set-var(txn.cookie) req.cook({cookie})"
        yield choose.format("var(txn.cookie)")
        yield f'http-response add-header set-cookie "{cookie}=%s; {attributes}" unless {{ srv_name,strcmp(txn.cookie) eq 0 }}'
    asked = "{ req.hdr(swarm-canary) -m str always } || { req.cook(swarm-canary) -m str always }"
    yield f"{choose.format(f'rand({_CANARY_CHOICES})')} if {asked}"
    yield f"{answer(503, _UNAVAILABLE)} if {{ var(txn.task) -m str {PLACEHOLDER} }}"
    yield "use-server %[var(txn.task)] if { var(txn.task) -m found }"


def _choices(site: Site) -> Iterator[tuple[str, str]]:
    """The entries of `tasks.map`: the task for a sticky cookie, and for a random number if the canary is asked for.

    A further entry says that requests are held."""
    if site.route.hold.seconds and not site.targets:
        yield f"{PLACEHOLDER}@{site.backend}", PLACEHOLDER
    if site.route.sticky:
        yield from ((f"{one.task_id}@{site.backend}", one.task_id) for one in site.targets if one.weight)
    if site.has_canary:
        canaries = [one.task_id for one in site.targets if one.canary] or [PLACEHOLDER]
        yield from ((f"{number}@{site.backend}", canaries[number % len(canaries)]) for number in range(_CANARY_CHOICES))


def _servers(site: Site, host: ProxyHost) -> Iterator[tuple[str, BackendServer]]:
    if site.is_console and not site.closed:
        yield "console", BackendServer(f"unix@/{CONSOLE_SOCKET}")
    protocol = " proto h2" if site.route.protocol == ROUTE_PROTOCOL_H2C else ""
    waits = site.has_tasks and not _takes_challenges(site)  # an authority would not wait that long
    yield PLACEHOLDER, BackendServer(f"127.0.0.1:{host.closed_port} backup", enabled=waits)
    for target in site.targets:
        yield target.task_id, BackendServer(f"{target.address}{protocol} {_SERVER}", target.weight)
