"""Scenes with images, volumes and networks."""

import time
from datetime import datetime

from tests.support.image_archives import tar_of
from tests.support.like_docker.engine.recording import IDLE, IMAGE, Engine


def tags(found: list[dict]) -> list[str]:
    return [tag for each in found for tag in sorted(each["RepoTags"]) or ["none"]]


def imported(engine: Engine, name: str, *changes: str) -> None:
    engine.must("POST /images/create", tar_of({name: b""}), fromSrc="-", repo=name, changes=changes)


def an_image_through_its_life(engine: Engine) -> None:
    with engine.events("an image", type=["image"]):
        changes = ["ENV A=1", "LABEL a=b", "EXPOSE 80", 'CMD ["run"]']
        engine.ask("POST /images/create", tar_of({"x": b"x"}), fromSrc="-", repo="one", changes=changes, message="why")
        engine.ask("GET /images/one/json")
        engine.ask("GET /images/one/history")
        engine.ask("GET /images/json", filters={"reference": ["one"]})
        for query in (
            {"repo": "two", "tag": "1"},
            {"repo": "UPPER"},
            {"repo": "two", "tag": "a b"},
            {"repo": "sha256"},
        ):
            engine.ask("POST /images/one/tag", **query)
        id_ = engine.must("GET /images/one/json")["Id"]
        engine.ask(f"DELETE /images/{id_}", about="with two names")
        saved = engine.must("GET /images/two:1/get")
        engine.ask("DELETE /images/two:1")
        engine.create("user", Image="one")
        engine.ask("DELETE /images/one", about="in use")
        engine.must("DELETE /containers/user")
        engine.ask("DELETE /images/one", pick=lambda found: found[:2])
        engine.ask("POST /images/load", saved, quiet=1)
    engine.ask("POST /images/create", b"", about="an empty body", fromSrc="-", repo="empty")
    engine.ask("POST /images/create", tar_of({}), about="an empty archive", fromSrc="-", repo="empty")
    engine.ask("POST /images/create", tar_of({"x": b""}), fromSrc="-", changes="RUN true")
    for request in ("GET /images/none/json", "GET /images/none/history", "GET /images/none/get", "DELETE /images/none"):
        engine.ask(request)
    engine.ask("POST /images/none/tag", repo="other")
    engine.ask("GET /images/UPPER/json")


def a_commit(engine: Engine) -> None:
    engine.run(
        "app",
        "echo x >/file",
        Healthcheck={"Test": ["CMD", "true"], "Retries": 2},
        Env=["A=1"],
        Labels={"a": "b"},
        ExposedPorts={"80/tcp": {}},
        Volumes={"/data": {}},
    )
    with engine.events("a commit"):
        engine.ask("POST /commit", container="app", repo="made", comment="why", author="Ann", changes="ENV B=2")
    engine.ask("GET /images/made/json", pick=lambda found: {key: found[key] for key in ("Config", "Author", "Comment")})
    engine.ask("POST /commit", container="app", repo="UPPER")
    engine.ask("POST /commit", container="app", changes="RUN true")


def lists_of_images(engine: Engine) -> None:
    for name in ("first", "second", "third"):
        imported(engine, name, f"LABEL name={name}")
    engine.must("POST /images/create", tar_of({"nameless": b""}), fromSrc="-")
    created = engine.must("GET /images/second/json")["Created"]
    for about, moment in (
        ("a date", created),
        ("seconds", f"{datetime.fromisoformat(created).timestamp() - 1e-5:.6f}"),
    ):
        engine.ask(
            "GET /images/json",
            about=f"until {about}",
            pick=lambda found: sorted(tags(found)),
            filters={"until": [moment]},
        )
    for filters in (
        *({key: [name]} for key in ("before", "since") for name in ("second", "none")),
        *({"reference": [pattern]} for pattern in ("*ir*", "first:latest", "first:1")),
        *({"dangling": [word]} for word in ("true", "false", "nonsense")),
        *({"label": [label]} for label in ("name", "name=third")),
        {"until": ["nonsense"]},
        {"nonsense": ["1"]},
    ):
        engine.ask("GET /images/json", pick=lambda found: sorted(tags(found)), filters=filters)
    engine.create("keeps-the-box")
    ids = [engine.must("POST /commit", container="keeps-the-box", repo=f"v{number}")["Id"] for number in range(4)]
    times = [engine.must(f"GET /images/{id_}/json")["Created"] for id_ in ids]
    engine.ask(
        "GET /images/json",
        about="several limits",
        pick=tags,
        filters={"since": ids[:1], "until": times[2:], "before": ids[3:]},
    )
    for about, filters in {
        "nonsense": {"dangling": ["nonsense"]},
        "dangling": {},
        "until": {"dangling": ["false"], "until": [created]},
        "label": {"dangling": ["false"], "label": ["name=third"]},
    }.items():
        engine.ask("POST /images/prune", about=about, pick=lambda found: bool(found["ImagesDeleted"]), filters=filters)
        engine.note(f"after the prune {about}", sorted(tags(engine.must("GET /images/json"))))


def volumes(engine: Engine) -> None:
    def names(found: dict) -> list[str]:
        return sorted((each["Name"] for each in found["Volumes"]), key=lambda name: (len(name), name))

    with engine.events("a volume", type=["volume"]):
        for body in ({"Name": "one", "Labels": {"a": "b"}}, {"Name": "one"}, {}):
            engine.ask("POST /volumes/create", body, about=str(body))
        engine.ask("GET /volumes/one")
        engine.run("user", "true", {"Binds": ["one:/data"]})
        engine.must("POST /volumes/create", {"Name": "two"})
        engine.ask("DELETE /volumes/two")
    for body in ({"Name": "a/b"}, {"Name": "wrong", "DriverOpts": {"nonsense": "1"}}):
        engine.ask("POST /volumes/create", body, about=str(body))
    engine.must("POST /volumes/create", {"Name": "three"})
    for filters in (
        *({"dangling": [word]} for word in ("true", "0", "nonsense")),
        *({"name": [name]} for name in ("on", "^t.*e$")),
        *({"driver": [name]} for name in ("local", "none")),
        {"label": ["a=b"]},
        {"nonsense": ["1"]},
    ):
        engine.ask("GET /volumes", pick=names, filters=filters)
    for name in ("one", "none"):
        engine.ask(f"DELETE /volumes/{name}")
        engine.ask(f"DELETE /volumes/{name}", force=1)
    engine.ask("GET /volumes/none")
    with engine.events("a prune", type=["volume"]):
        for filters in ({"all": ["nonsense"]}, {}, {"all": ["true"]}):
            engine.ask("POST /volumes/prune", filters=filters)


def subpaths(engine: Engine) -> None:
    script = "cd /data; mkdir d; echo text >d/file; ln -s d link; ln -s ../link d/back; ln -s /etc out; ln -s ../.. up"
    engine.run("fills", script, {"Binds": ["one:/data"]})
    for number, subpath in enumerate(("d", "d/file", "link", "link/file", "d/back", "out", "up", "none")):
        mount = {"Type": "volume", "Source": "one", "Target": "/sub", "VolumeOptions": {"Subpath": subpath}}
        engine.create(f"c{number}", ["sh", "-c", "cat /sub /sub/file 2>/dev/null"], {"Mounts": [mount]})
        if not engine.ask(f"POST /containers/c{number}/start", about=subpath):
            engine.must(f"POST /containers/c{number}/wait")
            engine.ask(f"GET /containers/c{number}/logs", about=subpath, stdout=1)


def empty_subpaths(engine: Engine) -> None:
    def mounted(subpath: str, target: str = "/site", *, volume: str = "one", read_only=False, **options) -> dict:
        mount = {"Type": "volume", "Source": volume, "Target": target, "ReadOnly": read_only}
        return {"Mounts": [mount | {"VolumeOptions": {"Subpath": subpath, **options}}]}

    def look(name: str, directory: str, volume: str = "one") -> None:
        script = f"cd /data/{directory}; stat -c '%N %A %u:%g %h' $(find . | sort) | sed '/ d/s/ [0-9]*$//'; cat page"
        engine.note(name, engine.run(f"sees-{name}", f"({script}) 2>/dev/null", {"Binds": [f"{volume}:/data"]}))

    script = "mkdir -p /site/sub /bare; cd /site; echo text >page; ln page sub/same; ln -s /etc link; chmod 4750 page"
    engine.run("source", f"{script}; chown 7:8 . sub /bare; chmod 750 . /bare")
    engine.must("POST /commit", container="source", repo="site")
    script = "cd /data; mkdir plain nocopy used read-only bare missing emptied real owned; >used/own; ln -s real linked"
    engine.run("prepares", f"{script}; chown 5:5 owned", {"Binds": ["one:/data"]})
    for name, host in {
        "plain": mounted("plain"),
        "nocopy": mounted("nocopy", NoCopy=True),
        "used": mounted("used"),
        "read-only": mounted("read-only", read_only=True),
        "bare": mounted("bare", "/bare"),
        "missing": mounted("missing", "/missing"),
        "linked": mounted("linked"),
        "owned": mounted("owned"),
    }.items():
        engine.create(name, host=host, Image="site")
        look(name, name)
    engine.note("inside", engine.run("emptied", "cat /site/page; rm -r /site/*", mounted("emptied"), Image="site"))
    engine.must("GET /containers/emptied/archive", path="/site")
    engine.must("POST /containers/emptied/start")
    engine.ask("POST /containers/emptied/wait", about="the second run finds nothing to remove")
    engine.create("new", host=mounted("sub", volume="two"), Image="site")
    look("new-volume", ".", "two")


def empty_volumes(engine: Engine) -> None:
    script = (
        "mkdir /site /bare; echo text >/site/page; chown -R 65534:65534 /site /bare; chmod 3777 /bare; ln -s /site /now"
    )
    engine.run("source", script)
    engine.must("POST /commit", container="source", repo="site")
    for name in ("created", "bare", "nocopy"):
        engine.must("POST /volumes/create", {"Name": name})
    engine.run("lacks-it", "true", {"Binds": ["used:/site"]})
    for bind in ("created:/site", "bare:/bare", "nocopy:/site:nocopy", "used:/site", "linked:/now"):
        name = bind.partition(":")[0]
        engine.create(name, host={"Binds": [bind]}, Image="site")
        look = "cd /data; stat -c '%N %A %u:%g' $(find . | sort)"
        engine.note(name, engine.run(f"sees-{name}", look, {"Binds": [f"{name}:/data"]}))


def networks(engine: Engine) -> None:
    def names(found: list[dict]) -> list[str]:
        return sorted(each["Name"] for each in found)

    pool = {"Subnet": "10.99.1.0/24", "Gateway": "10.99.1.1"}
    engine.start("app")
    with engine.events("a network", type=["network"]):
        engine.ask("POST /networks/create", {"Name": "one", "Labels": {"a": "b"}, "IPAM": {"Config": [pool]}})
        endpoint = {"Aliases": ["web"], "IPAMConfig": {"IPv4Address": "10.99.1.7"}}
        for _ in range(2):
            engine.ask("POST /networks/one/connect", {"Container": "app", "EndpointConfig": endpoint})
        engine.ask("GET /networks/one")
        engine.ask("GET /containers/app/json", pick=lambda found: found["NetworkSettings"]["Networks"]["one"])
        engine.ask("DELETE /networks/one", about="in use")
        for _ in range(2):
            engine.ask("POST /networks/one/disconnect", {"Container": "app"})
        engine.must("POST /networks/create", {"Name": "two"})
        engine.ask("GET /networks/two")
        engine.ask("DELETE /networks/two")
    for body in (
        *({"Name": name} for name in ("one", "", "bridge", "host")),
        {"Name": "wrong", "IPAM": {"Config": [pool]}},
        {"Name": "wrong", "IPAM": {"Config": [{"Subnet": "nonsense"}]}},
        {"Name": "wrong", "IPAM": {"Config": [{"Subnet": "10.99.2.0/24", "Gateway": "10.99.3.1"}]}},
        {"Name": "wrong", "Driver": "host"},
        {"Name": "wrong", "Driver": "overlay"},
    ):
        engine.ask("POST /networks/create", body, about=str(body))
    for network, body in (
        ("none-such", {"Container": "app"}),
        ("one", {"Container": "none"}),
        ("host", {"Container": "app"}),
        ("one", {"Container": "app", "EndpointConfig": {"IPAMConfig": {"IPv4Address": "10.99.9.9"}}}),
    ):
        engine.ask(f"POST /networks/{network}/connect", body, about=str(body))
    for request in ("GET /networks/none-such", "DELETE /networks/none-such", "DELETE /networks/bridge"):
        engine.ask(request)
    for name in ("host", "none"):
        engine.ask(f"GET /networks/{name}")
    engine.ask("GET /networks/", pick=names)
    for filters in (
        *({"type": [word]} for word in ("custom", "builtin", "nonsense")),
        *({"dangling": [word]} for word in ("true", "false", "nonsense")),
        *({key: [word]} for key, word in (("name", "on"), ("driver", "null"), ("scope", "swarm"), ("label", "a"))),
        {"nonsense": ["1"]},
    ):
        engine.ask("GET /networks", pick=names, filters=filters)
    config = {"Image": IMAGE, "Cmd": IDLE, "NetworkingConfig": {"EndpointsConfig": {"one": {"MacAddress": "nonsense"}}}}
    engine.ask("POST /containers/create", config, about="a wrong MAC address")
    with engine.events("a prune"):
        for filters in ({"label": ["a=c"]}, {"until": ["1h"]}, {}):
            engine.ask("POST /networks/prune", filters=filters)


def filters_of_events(engine: Engine) -> None:
    for number, filters in enumerate((
        {"label": ["a=b"], "event": ["create"]},
        {"image": [IMAGE], "event": ["create"]},
        {"volume": ["named"], "event": ["mount"]},
        {"network": ["bridge"], "event": ["connect"]},
        {"container": ["c4"], "type": ["network", "volume"]},
    )):  # fmt: skip
        with engine.events(str(filters), **filters):
            engine.run(f"c{number}", "true", {"Binds": ["named:/data"]}, Labels={"a": "b"})
    with engine.events("a label of the image", label=["team=blue"], type=["container"]):
        engine.must("POST /commit", container="c0", repo="labelled", changes="LABEL team=blue")
        engine.create("of-blue", Image="labelled")
    with engine.events("the beginning of a name", container=["of-"]):
        engine.must("DELETE /containers/of-blue")
    with engine.events("a name without its tag", image=["again"]):
        engine.must(f"POST /images/{IMAGE}/tag", repo="again", tag="1")
    with engine.events("a prune", event=["prune"]):
        engine.must("POST /containers/prune")
        engine.must("POST /images/prune")
    for query in (
        {"since": "nonsense", "until": 1},
        {"since": 2, "until": 1},
        {"filters": {"nonsense": ["1"]}, "until": 1},
    ):
        engine.ask("GET /events", **query)


def events_by_image(engine: Engine) -> None:
    since = f"{time.time():.9f}"
    for number, (repository, tag) in enumerate((
        ("host:5000/app", ":1"), ("host:5000/app", ""), ("host", ":5000"), ("docker.io/library/app", ":2"),
    )):  # fmt: skip
        engine.must(f"POST /images/{IMAGE}/tag", repo=repository, tag=tag[1:])
        engine.create(f"c{number}", Image=repository + tag)
    until = f"{time.time():.9f}"
    for word in ("host:5000/app", "host:5000/app:1", "host:5000/app:2", "host:5000", "host", "app"):
        found = engine.must("GET /events", since=since, until=until, filters={"image": [word]}) or []
        events = found if isinstance(found, list) else [found]
        engine.note(f"events of {word}", [each["Actor"]["Attributes"]["name"] for each in events])


SCENES = (
    an_image_through_its_life,
    a_commit,
    lists_of_images,
    volumes,
    subpaths,
    empty_subpaths,
    empty_volumes,
    networks,
    filters_of_events,
    events_by_image,
)
