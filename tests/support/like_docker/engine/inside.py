"""Scenes with the commands and the files in a container."""

import base64
import io
import json
import tarfile

from tests.support.image_archives import tar_of
from tests.support.like_docker.engine.recording import Engine

ATTACHED = {"AttachStdout": True, "AttachStderr": True}
PRINT_SIZE = "until stty size 2>/dev/null; do sleep 0.05; done"  # crun sets it while the command starts


def commands(engine: Engine) -> None:
    engine.start("app", Env=["A=1"])
    for about, body in {
        "exits": {"Cmd": ["sh", "-c", "echo out; exit 3"]},
        "settings": {"Cmd": ["sh", "-c", "id; pwd; echo $A $B"], "User": "7", "WorkingDir": "/bin", "Env": ["B=2"]},
        "terminal": {"Cmd": ["sh", "-c", PRINT_SIZE], "Tty": True, "ConsoleSize": [57, 123]},
        "only errors": {"Cmd": ["sh", "-c", "echo out; echo error >&2"], "AttachStdout": False},
        "unknown": {"Cmd": ["nonsense"]},
        "no such user": {"Cmd": ["true"], "User": "nobody-here"},
    }.items():
        with engine.events(about, container=["app"]):
            id_ = engine.ask("POST /containers/app/exec", ATTACHED | body, about=about)["Id"]
            engine.ask(f"GET /exec/{id_}/json", about=f"{about}, created")
            engine.ask("GET /containers/app/json", about=about, pick=lambda found: found["ExecIDs"])
            fails = about in ("unknown", "no such user")  # the message is the OCI runtime's
            engine.ask(f"POST /exec/{id_}/start", {"Tty": "Tty" in body}, about=about, pick=bool if fails else None)
            engine.wait_for(f"GET /exec/{id_}/json", lambda found: not found["Running"])
            engine.ask(f"GET /exec/{id_}/json", about=f"{about}, ended")
    engine.ask(f"POST /exec/{id_}/start", {}, about="again")
    for wrong in ({}, {"Cmd": []}, {"Cmd": ["true"], "DetachKeys": "nonsense"}):
        engine.ask("POST /containers/app/exec", wrong, about=str(wrong))
    for request in ("GET /exec/none/json", "POST /exec/none/resize", "POST /exec/none/start"):
        engine.ask(request, {}, h=1, w=1)
    late = engine.must("POST /containers/app/exec", {"Cmd": ["true"]})["Id"]
    engine.must("POST /containers/app/stop")
    engine.ask(f"POST /exec/{late}/start", {}, about="after the stop")
    engine.must("DELETE /containers/app")
    engine.ask(f"GET /exec/{late}/json", about="after the removal")


def a_detached_command(engine: Engine) -> None:
    engine.start("app")
    script = "until [ -e /end ]; do sleep 0.1; done; exit 5"
    with engine.events("a detached command", container=["app"], event=["exec_create", "exec_start", "exec_die"]):
        id_ = engine.must("POST /containers/app/exec", {"Cmd": ["sh", "-c", script], **ATTACHED})["Id"]
        engine.ask(f"POST /exec/{id_}/start", {"Detach": True})
        engine.ask(f"GET /exec/{id_}/json", about="running")
        engine.must("PUT /containers/app/archive", tar_of({"end": b""}), path="/")
        engine.wait_for(f"GET /exec/{id_}/json", lambda found: not found["Running"])
        engine.ask(f"GET /exec/{id_}/json", about="ended")


def a_command_outlives_its_client(engine: Engine) -> None:
    engine.start("app")
    for terminal in (False, True):
        body = {"Cmd": ["sh", "-c", "echo started; sleep 3; exit 8"], "Tty": terminal, **ATTACHED}
        id_ = engine.must("POST /containers/app/exec", body)["Id"]
        engine.abandon(f"POST /exec/{id_}/start", {"Tty": terminal})
        engine.wait_for(f"GET /exec/{id_}/json", lambda found: not found["Running"])
        engine.ask(f"GET /exec/{id_}/json", pick=lambda found: found["ExitCode"])


def members(content: bytes) -> dict[str, list]:
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        return {each.name: [each.type.decode(), each.mode, each.uid, each.size, each.linkname] for each in archive}


def archives(engine: Engine) -> None:
    script = "mkdir -p /d/sub /other/file; echo text >/d/file; rm /bin/top; "
    script += "ln -s file /d/link; ln -s /d /to-d; ln -s gone /broken"
    engine.run("app", script, User="0")
    with engine.events("copies", container=["app"]):
        engine.must("GET /containers/app/archive", path="/d")
        engine.must("PUT /containers/app/archive", tar_of({"new": b"new"}), path="/d/sub")
        engine.must("GET /containers/app/export")
    for path in (
        "/d",
        "/d/",
        "/d/.",
        "d/file",
        "/d/file/",
        "/d/link",
        "/to-d",
        "/to-d/",
        "/broken",
        "/none",
        "/../d/file",
        "",
    ):
        engine.ask("GET /containers/app/archive", pick=members, path=path)
        engine.ask("HEAD /containers/app/archive", pick=bool, path=path)
        status = json.loads(base64.b64decode(engine.headers.get("X-Docker-Container-Path-Stat", "e30=")))
        engine.note(f"the status of {path}", status | {"size": path == "d/file" and status["size"]})
    directory = engine.must("GET /containers/app/archive", path="/other/file")
    for about, content, query in (
        ("an empty body", b"", {}),
        ("an empty archive", tar_of({}), {}),
        ("no archive", b"nonsense" * 200, {}),
        ("into a file", tar_of({"x": b""}), {"path": "/d/file"}),
        ("into nothing", tar_of({"x": b""}), {"path": "/none"}),
        ("through a link", tar_of({"linked": b""}), {"path": "/to-d"}),
        ("over a directory, refused", tar_of({"sub": b""}), {"noOverwriteDirNonDir": 1}),
        ("over a file, refused", directory, {"noOverwriteDirNonDir": 1}),
        ("over a directory", tar_of({"sub": b""}), {}),
    ):
        engine.ask("PUT /containers/app/archive", content, about=about, **{"path": "/d", **query})
    engine.ask("GET /containers/app/archive", about="afterwards", pick=members, path="/d")
    engine.ask(
        "GET /containers/app/changes", pick=lambda found: sorted(f"{each['Kind']} {each['Path']}" for each in found)
    )
    engine.create("fixed", host={"ReadonlyRootfs": True, "Binds": ["named:/data"]})
    for path in ("/", "/data"):
        engine.ask("PUT /containers/fixed/archive", tar_of({"x": b""}), path=path)
    engine.ask("GET /containers/fixed/changes")


def spellings_of_a_path(engine: Engine) -> None:
    def outline(content: bytes) -> list[str]:
        """The first name, and those of our files. The rest of `/` depends on the engine."""
        (first, _), *others = members(content).items()
        return [first, *sorted(f"{name} {link}" for name, (*_, link) in others if "our-" in name)]

    engine.run("app", "mkdir -p /d/sub; >/d/our-file; ln /d/our-file /d/our-link; ln -s d /to-d", WorkingDir="/bin")
    for path in (
        *(".", "./", ".//", "./.", "/", "//", "/.", "/./", "..", "../", "/../."),
        *("d", "./d", "d/", "d//", "d/.", "d/./", "d/.//", "d/sub/..", "d/sub/../", "d/sub/../."),
        *("to-d/.", "to-d/./", "d/our-file/.", "d/our-file/./"),
    ):
        engine.ask("GET /containers/app/archive", pick=outline, path=path)
        status = json.loads(base64.b64decode(engine.headers.get("X-Docker-Container-Path-Stat", "e30=")))
        engine.note(f"the name of {path}", status.get("name"))
    for number, path in enumerate((".", "./", "/.", "d/.", "d/./", "to-d/./")):
        engine.ask("PUT /containers/app/archive", tar_of({f"our-{number}": b""}), path=path)
    engine.ask("GET /containers/app/archive", about="afterwards", pick=outline, path="/")


def a_stream_ends_after_its_command(engine: Engine) -> None:
    engine.start("app")
    for terminal in (False, True):
        body = {"Cmd": ["sh", "-c", "exit 3"], "Tty": terminal, **ATTACHED}
        id_ = engine.must("POST /containers/app/exec", body)["Id"]
        engine.must(f"POST /exec/{id_}/start", {"Tty": terminal})
        engine.ask(f"GET /exec/{id_}/json", pick=lambda found: [found["Running"], found["ExitCode"]])


SCENES = (
    commands,
    a_detached_command,
    a_command_outlives_its_client,
    a_stream_ends_after_its_command,
    archives,
    spellings_of_a_path,
)
