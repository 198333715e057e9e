"""Scenes with containers: their settings, their states, and their lists."""

import itertools
import re

from tests.support.like_docker.engine.recording import IDLE, IMAGE, Engine

MIB = 1 << 20
SECOND = 10**9


def names(found: list[dict]) -> list[str]:
    return [name for each in found for name in sorted(each["Names"])]


def without_durations(found: list[dict]) -> list[dict]:
    return [
        {**each, "Status": re.sub(r"(Less than a|About a|\d+) (second|minute)s?", "…", each["Status"])}
        for each in found
    ]


def a_container_through_its_states(engine: Engine) -> None:
    def look(state: str) -> None:
        engine.ask("GET /containers/app/json", about=state)
        engine.ask("GET /containers/json", about=state, pick=without_durations, all=1)

    with engine.events("a container"):
        engine.ask("POST /containers/create", {"Image": IMAGE, "Cmd": IDLE, "Labels": {"a": "b"}}, name="app")
        look("created")
        for verb in ("stop", "kill", "pause", "unpause", "start", "start"):
            engine.ask(f"POST /containers/app/{verb}")
        look("running")
        engine.ask("GET /containers/app/top", pick=lambda top: [top["Titles"], len(top["Processes"])])
        engine.ask("DELETE /containers/app", about="running")
        engine.ask("POST /containers/app/kill", signal="USR1")
        engine.ask("POST /containers/app/kill", signal="NONSENSE")
        engine.ask("POST /containers/app/resize", h=30, w=100)
        for verb in ("unpause", "pause", "pause", "start"):
            engine.ask(f"POST /containers/app/{verb}", about="around a pause")
        look("paused")
        engine.ask("POST /containers/app/exec", {"Cmd": ["true"]}, about="paused")
        engine.ask("DELETE /containers/app", about="paused")
        engine.ask("POST /containers/app/unpause")
        engine.ask("POST /containers/app/restart", t=0)
        engine.ask("POST /containers/app/stop", t=0)
        engine.ask("POST /containers/app/wait")
        look("exited")
        for request in ("GET /containers/app/top", "POST /containers/app/resize"):
            engine.ask(request, about="exited", h=1, w=1)
        engine.ask("POST /containers/app/exec", {"Cmd": ["true"]}, about="exited")
        engine.ask("POST /containers/app/rename", name="other")
        engine.ask("DELETE /containers/other")


def a_missing_container(engine: Engine) -> None:
    for verb in ("start", "stop", "restart", "kill", "pause", "unpause", "wait", "rename", "resize", "attach"):
        engine.ask(f"POST /containers/none/{verb}", about="missing", name="new", h=1, w=1, stdout=1)
    for part in ("json", "top", "logs", "stats", "changes", "export", "archive"):
        engine.ask(f"GET /containers/none/{part}", about="missing", stdout=1, path="/")
    engine.ask("POST /containers/none/update", {})
    engine.ask("POST /containers/none/exec", {"Cmd": ["true"]})
    engine.ask("DELETE /containers/none")
    engine.ask("DELETE /containers/none", force=1)
    engine.ask("POST /commit", container="none")


WRONG_HOST_CONFIGS = (
    {"Links": ["none:db"]},
    {"VolumesFrom": ["none"]},
    {"VolumesFrom": ["taken:nonsense"]},
    *({mode: "container:none"} for mode in ("PidMode", "IpcMode", "NetworkMode")),
    *({mode: "nonsense"} for mode in ("PidMode", "IpcMode", "UTSMode", "CgroupnsMode", "NetworkMode", "Runtime")),
    {"Memory": 1000},
    {"Memory": 64 * MIB, "MemorySwap": 32 * MIB},
    {"Memory": 64 * MIB, "MemoryReservation": 128 * MIB},
    {"MemorySwappiness": 101},
    {"NanoCpus": SECOND, "CpuQuota": 50_000},
    {"NanoCpus": 4096 * SECOND},
    {"CpuQuota": 10},
    {"CpuPeriod": 10},
    {"CpusetCpus": "4000"},
    {"ShmSize": -1},
    {"OomScoreAdj": 2000},
    {"CapAdd": ["NONSENSE"]},
    {"RestartPolicy": {"Name": "nonsense"}},
    {"RestartPolicy": {"Name": "always", "MaximumRetryCount": 2}},
    {"RestartPolicy": {"Name": "always"}, "AutoRemove": True},
    {"Binds": ["one:two:three:four"]},
    {"Binds": ["one:/data", "two:/data"]},
    {"Binds": ["one:relative"]},
    {"Mounts": [{"Type": "bind", "Source": "/does/not/exist", "Target": "/data"}]},
    {"Mounts": [{"Type": "nonsense", "Target": "/data"}]},
    {"Mounts": [{"Type": "volume", "Source": "one", "Target": "/data", "VolumeOptions": {"Subpath": "../up"}}]},
    {"Tmpfs": {"relative": ""}},
    {"ExtraHosts": ["name:nonsense"]},
    {"PortBindings": {"80/tcp": [{"HostPort": "nonsense"}]}},
    {"LogConfig": {"Type": "nonsense"}},
    {"LogConfig": {"Type": "json-file", "Config": {"nonsense": "1"}}},
    {"SecurityOpt": ["nonsense"]},
    {"NetworkMode": "host", "Links": ["taken:db"]},
    {"NetworkMode": "container:taken", "Dns": ["192.0.2.1"]},
    {"NetworkMode": "container:taken", "ExtraHosts": ["name:192.0.2.1"]},
    {"NetworkMode": "container:taken", "PublishAllPorts": True},
)
WRONG_CONFIGS = (
    {"Image": "none"},
    {"Image": ""},
    {"Image": "UPPER"},
    {"Cmd": None},
    {"Cmd": 7},
    {"WorkingDir": "relative"},
    {"Env": ["=value"]},
    {"StopSignal": "NONSENSE"},
    {"Healthcheck": {"Test": ["CMD", "true"], "Interval": 1}},
    {"Healthcheck": {"Test": ["CMD", "true"], "Retries": -1}},
    {"Volumes": {"/": {}}},
    {"Hostname": "own", "HostConfig": {"NetworkMode": "container:taken"}},
)


def wrong_settings(engine: Engine) -> None:
    good = {"Image": IMAGE, "Cmd": IDLE}
    engine.create("taken")
    for wrong in (*WRONG_CONFIGS, *({"HostConfig": host} for host in WRONG_HOST_CONFIGS)):
        engine.ask("POST /containers/create", good | wrong, about=str(wrong), pick=bool, name="wrong")
        engine.send("DELETE /containers/wrong", v=1)
    for query in ({"name": "taken"}, {"name": "a b"}, {"platform": "linux/s390x"}, {"platform": "a/b/c/d"}):
        engine.ask("POST /containers/create", good, **query)
    for kind in ("text/plain", "application/x-www-form-urlencoded"):
        engine.ask("POST /containers/create", good, about=kind, kind=kind, pick=bool, name="wrong")
        engine.send("DELETE /containers/wrong")
    engine.ask("POST /containers/create", b"{", about="no JSON", kind="application/json")
    engine.ask("POST /containers/create", about="no body")
    engine.ask("GET /containers/json", pick=len, all=1)
    engine.ask("POST /containers/create", good, about="a charset", kind="application/json; charset=utf-8", name="other")
    for name in ("taken", "other", "", "a b"):
        engine.ask("POST /containers/other/rename", name=name)
    engine.ask("POST /containers/other/wait", condition="nonsense")
    engine.ask("POST /containers/other/stop", t="nonsense")
    engine.ask("GET /containers/other/logs", about="no stream")


def containers_that_cannot_start(engine: Engine) -> None:
    cases = {
        "unknown": {"command": ["nonsense"]},
        "missing": {"command": ["/bin/nonsense"]},
        "directory": {"command": ["/bin"]},
        "user": {"User": "nobody-here"},
        "network": {"host": {"NetworkMode": "none-such"}},
    }
    for name, settings in cases.items():
        engine.create(name, **settings)
        engine.ask(f"POST /containers/{name}/start")
        engine.ask(
            f"GET /containers/{name}/json",
            pick=lambda found: {**found["State"], "Error": bool(found["State"]["Error"])},
        )


def settings_take_effect_and_are_shown(engine: Engine) -> None:
    engine.start("db", Env=["PASSWORD=secret"], Volumes={"/data": {}})
    host = {
        "Links": ["db:store"],
        "VolumesFrom": ["db:ro,z"],
        "Binds": ["named:/named"],
        "Tmpfs": {"/scratch": "size=1m"},
        "ExtraHosts": ["other:192.0.2.1"],
        "Dns": ["192.0.2.53"],
        "GroupAdd": ["44"],
        "CapAdd": ["net_admin"],
        "CapDrop": ["CHOWN"],
        "Memory": 64 * MIB,
        "PidsLimit": 50,
        "ShmSize": 2 * MIB,
        "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}],
        "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 2},
        "ReadonlyRootfs": True,
    }
    config = {"WorkingDir": "/srv/app/", "User": "7:8", "Hostname": "own", "Domainname": "test", "Env": ["A=1", "B"]}
    engine.start("app", host=host, ExposedPorts={"80/tcp": {}}, StopTimeout=3, **config)
    engine.ask(
        "GET /containers/app/json",
        pick=lambda found: found | {"Mounts": {m["Destination"]: m for m in found["Mounts"]}},
    )
    engine.ask("GET /containers/json", pick=names)
    script = "pwd; id; hostname; ulimit -Hn; grep CapBnd /proc/1/status; touch /file /data/file; env | sort"
    engine.note("inside", dict(enumerate(engine.inside("app", f"({script}) 2>&1").splitlines()[:7])))
    engine.note("variables", dict(line.split("=", 1) for line in engine.inside("app", "env").splitlines()))
    for name, host in (("privileged", {"Privileged": True}), ("masked", {"MaskedPaths": ["/bin/top"]})):
        engine.create(name, host=host)
        keys = ("MaskedPaths", "ReadonlyPaths")
        engine.ask(
            f"GET /containers/{name}/json",
            pick=lambda found, keys=keys: {key: found["HostConfig"][key] for key in keys},
        )
    engine.ask("DELETE /containers/db", about="whose volume another container uses", force=1, v=1)
    engine.ask("GET /volumes", pick=lambda found: len(found["Volumes"]))
    engine.note("a terminal", engine.run("sized", "stty size", {"ConsoleSize": [57, 123]}, Tty=True))


def updates(engine: Engine) -> None:
    files = "cpu/cpu.cfs_quota_us cpu.max memory/memory.limit_in_bytes memory.max pids/pids.max pids.max"
    keys = ("CpuQuota", "CpuShares", "NanoCpus", "Memory", "MemorySwap", "PidsLimit", "RestartPolicy")
    engine.start("app")
    with engine.events("updates", type=["container"], event=["update"]):
        for change in (
            {"CpuQuota": 50_000, "PidsLimit": 50},
            {"CpuShares": 512},
            {"CpuQuota": -1},
            {"PidsLimit": 0},
            {"PidsLimit": 40},
            {"PidsLimit": -1},
            {"Memory": 64 * MIB, "MemorySwap": 128 * MIB},
            {"Memory": 256 * MIB},
            {"MemorySwap": -1},
            {"Memory": 1000},
            {"RestartPolicy": {"Name": "always"}},
            {"RestartPolicy": {"Name": "no"}},
        ):
            engine.ask("POST /containers/app/update", change, about=str(change))
            shown = engine.must("GET /containers/app/json")["HostConfig"]
            limits = engine.inside("app", f"cd /sys/fs/cgroup; cat {files} 2>/dev/null").split()
            limits = [limit for limit in limits if limit in ("40", "50", "50000", str(64 * MIB), str(256 * MIB))]
            engine.note(f"after {change}", {"in force": limits, **{key: shown[key] for key in keys}})
    for first, second in itertools.permutations(({"CpuQuota": 50_000}, {"NanoCpus": SECOND})):
        engine.start("limited", host=first)
        engine.ask("POST /containers/limited/update", second, about=f"{second} in place of the other form")
        engine.must("DELETE /containers/limited", force=1)


def health_checks(engine: Engine) -> None:
    def last_probe(found: dict) -> dict:
        health = found["State"]["Health"]
        return {"Status": health["Status"], "Probe": health["Log"][0], "Check": found["Config"]["Healthcheck"]}

    for name, script, timeout in (
        ("passes", "echo fine", 60),
        ("fails", "echo broken; exit 3", 60),
        ("hangs", "echo so far; sleep 100", 2),
    ):
        check = {"Test": ["CMD-SHELL", script], "Interval": SECOND, "Timeout": timeout * SECOND, "Retries": 1}
        with engine.events(name, container=[name], event=["health_status"]):
            engine.start(name, Healthcheck=check)
            engine.wait_for(
                f"GET /containers/{name}/json", lambda found: found["State"]["Health"]["Status"] != "starting"
            )
            engine.ask(f"GET /containers/{name}/json", pick=last_probe)
            engine.ask("GET /containers/json", pick=names, filters={"health": ["unhealthy"]})
            engine.must(f"DELETE /containers/{name}", force=1)


def a_health_check_starts_anew(engine: Engine) -> None:
    def health(about: str) -> None:
        engine.ask("GET /containers/app/json", about=about, pick=lambda found: found["State"]["Health"]["Status"])

    check = {"Test": ["CMD", "test", "-e", "/dev/shm/ready"], "Interval": SECOND // 5, "Retries": 10_000}
    with engine.events("two runs", event=["health_status"]):
        engine.start("app", Healthcheck=check)
        engine.inside("app", ">/dev/shm/ready")
        engine.wait_for("GET /containers/app/json", lambda found: found["State"]["Health"]["Status"] == "healthy")
        engine.must("POST /containers/app/stop")
        health("stopped")
        engine.must("POST /containers/app/start")
        health("started again")


def logs(engine: Engine) -> None:
    engine.run("app", "echo one; echo two; printf three; exit 4")
    engine.run("other", "echo error >&2")
    for query in (
        {"stderr": 1},
        {"tail": 1},
        {"tail": 0},
        {"tail": -5},
        {"tail": "nonsense"},
        {"timestamps": 1},
        {"until": 1},
    ):
        engine.ask("GET /containers/app/logs", stdout=1, **query)
    engine.ask("GET /containers/other/logs", stdout=1)
    engine.ask("GET /containers/other/logs", stderr=1, follow=1)
    engine.ask("POST /containers/app/wait")
    engine.ask("POST /containers/app/attach", logs=1, stdout=1)
    engine.ask("GET /containers/app/stats", pick=lambda found: [found["name"], found["id"]], stream=0)
    engine.create("silent", host={"LogConfig": {"Type": "none"}})
    engine.ask("GET /containers/silent/logs", stdout=1)


def streams_end_after_the_exit(engine: Engine) -> None:
    attach = {"stream": 1, "stdout": 1, "stderr": 1}
    for request, query, config in (
        ("POST /containers/app/attach", attach, {}),
        ("POST /containers/app/attach", attach, {"Tty": True}),
        ("POST /containers/app/attach", attach | {"stdin": 1}, {"OpenStdin": True}),
        ("GET /containers/app/attach/ws", attach, {}),
        ("GET /containers/app/logs", {"follow": 1, "stdout": 1}, {}),
        ("POST /containers/app/wait", {}, {}),
    ):
        about = f"after {request} {config}"
        engine.must("POST /networks/create", {"Name": "own"})
        script = "trap 'echo bye; exit 3' USR1; >/ready; while sleep 0.1; do :; done"
        engine.start("app", ["sh", "-c", script], {"NetworkMode": "own"}, **config)
        engine.inside("app", "until [ -e /ready ]; do sleep 0.1; done")
        with engine.following(request, **query):
            engine.must("POST /containers/app/kill", signal="USR1")
        engine.ask("GET /containers/app/json", about=about, pick=lambda found: found["State"])
        engine.ask("DELETE /networks/own", about=about)
        engine.must("DELETE /containers/app", force=1)
        engine.send("DELETE /networks/own")


def a_stream_from_before_the_start(engine: Engine) -> None:
    for name, command in (("exits", ["sh", "-c", "exit 3"]), ("fails", ["nonsense"])):
        engine.create(name, command)
        with engine.following(f"POST /containers/{name}/attach", stream=1, stdout=1):
            engine.ask(f"POST /containers/{name}/start")
        engine.ask(f"GET /containers/{name}/json", pick=lambda found: found["State"] | {"Error": ""})


def extra_hosts(engine: Engine) -> None:
    host = {"ExtraHosts": ["db:192.0.2.1", "db:2001:db8::1"]}
    engine.note("lines", engine.run("app", "grep -w db /etc/hosts", host).split())
    for entry in ("db=192.0.2.1", "db=2001:db8::1", "db:[2001:db8::1]"):
        body = {"Image": IMAGE, "Cmd": IDLE, "HostConfig": {"ExtraHosts": [entry]}}
        engine.ask("POST /containers/create", body, about=f"the extra host {entry}", pick=bool)


def lists_of_containers(engine: Engine) -> None:
    engine.run("first", "exit 3", Labels={"tier": "old"})
    second = engine.start(
        "second", host={"Binds": ["named:/data"]}, Labels={"tier": "web", "a": ""}, ExposedPorts={"80/tcp": {}}
    )
    engine.create("third", host={"NetworkMode": "none"})
    for filters in (
        *({"name": [name]} for name in ("ir", "^/first$", "^second$", "(")),
        *({"label": labels} for labels in (["tier"], ["tier=web"], ["tier", "a"], ["a="])),
        *({"status": states} for states in (["created"], ["exited", "running"], ["nonsense"])),
        *({key: [name]} for key in ("before", "since") for name in ("second", "sec", "none")),
        *({"exited": [code]} for code in ("3", "0", "nonsense")),
        *({"ancestor": [name]} for name in (IMAGE, f"{IMAGE}:latest", "none")),
        *({"volume": [name]} for name in ("named", "/data")),
        *({"network": [name]} for name in ("none", "bridge")),
        *({"health": [word]} for word in ("none", "nonsense")),
        *({"is-task": [word]} for word in ("false", "nonsense")),
        {"id": [second[:12]]},
        {"expose": ["70-90"]},
        {"nonsense": ["1"]},
    ):
        engine.ask("GET /containers/json", pick=names, all=1, filters=filters)
    for query in (
        {},
        {"limit": 2},
        {"filters": {"before": ["third"]}},
        {"filters": {"exited": ["3"]}},
        {"filters": "{"},
    ):
        engine.ask("GET /containers/json", pick=names, **query)
    for filters in ({"nonsense": ["1"]}, {"until": ["nonsense"]}, {"until": ["1h"]}, {"label!": ["tier"]}, {}):
        engine.ask("POST /containers/prune", filters=filters)


SCENES = (
    a_container_through_its_states,
    a_missing_container,
    wrong_settings,
    containers_that_cannot_start,
    settings_take_effect_and_are_shown,
    updates,
    health_checks,
    a_health_check_starts_anew,
    logs,
    streams_end_after_the_exit,
    a_stream_from_before_the_start,
    extra_hosts,
    lists_of_containers,
)
