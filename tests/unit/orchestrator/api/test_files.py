"""Secrets and configs through the command line and the whole API."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from swarm.basics.errors import Conflict, InvalidArgument, NotFound
from swarm.basics.packing import packed
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.core.store import kinds
from tests.support.managers.api import ServedApi, web

Run = Callable[..., str]


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as made:
        yield made


@pytest.fixture
def run(managers: ServedApi, capsys: pytest.CaptureFixture[str]) -> Run:
    """Runs a command line and returns what it printed, errors if it fails."""

    def run(*words: str) -> str:
        capsys.readouterr()
        code = main.run(["--host", managers.host, *words])
        captured = capsys.readouterr()
        return captured.out if code == 0 else captured.err

    return run


@pytest.fixture
def write(tmp_path: Path) -> Callable[[str | bytes], str]:
    """Writes a file with the content, and returns its path."""

    def write(content: str | bytes) -> str:
        path = tmp_path / "content"
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return str(path)

    return write


def use(managers: ServedApi, name: str = "web", **files: list[types.FileReference]) -> types.Service:
    """Creates a service that uses these `secrets` and `configs`."""
    spec = web(name)
    spec.task.container.MergeFrom(types.ContainerSpec(**files))
    request = control.CreateServiceRequest(spec=spec, no_resolve_image=True)
    service: types.Service = managers.call("CreateService", request).service
    return service


def secret_of(managers: ServedApi, service: str = "web") -> bytes:
    """The content that new tasks of the service get."""
    found = managers.api.snapshot.services.by_name(service)
    assert found is not None
    (used,) = found.spec.task.container.secrets
    return managers.api.snapshot.table(kinds.SECRET)[used.id].spec.data


def test_a_secret_is_created_listed_and_never_shown(managers: ServedApi, run: Run, write: Callable[..., str]) -> None:
    id_ = run("secret", "create", "-l", "tier=db", "db_password", write("sesame")).strip()
    assert managers.api.snapshot.table(kinds.SECRET)[id_].spec.data == b"sesame"
    assert run("secret", "ls", "--filter", "label=tier", "-q", "--no-trunc").split() == [id_]
    shown = run("secret", "inspect", "db_password")
    assert json.loads(shown)[0]["spec"]["labels"] == {"tier": "db"}
    for text in (shown, run("secret", "ls", "--format", "json"), run("secret", "inspect", "--pretty", id_)):
        assert "db_password" in text and "sesame" not in text


def test_a_config_is_shown_but_lists_do_not_carry_its_content(
    managers: ServedApi, run: Run, write: Callable[..., str]
) -> None:
    run("config", "create", "site", write("listen 80"))
    assert run("config", "inspect", "--pretty", "site").splitlines()[-2:] == ["Data:", "listen 80"]
    listed = managers.call("ListObjects", control.ListRequest(kind="config"))
    assert b"site" in listed.SerializeToString() and b"listen" not in listed.SerializeToString()


def test_a_config_that_is_no_text_does_not_reach_the_terminal(run: Run, write: Callable[..., str]) -> None:
    for content in (b"\xff\x00", b"\x1b[2J"):
        run("config", "create", "logo", write(content))
        shown = run("config", "inspect", "--pretty", "logo")
        assert f"{len(content)} bytes that are not text" in shown and "\x1b" not in shown
        run("config", "rm", "logo")


@pytest.mark.parametrize(
    ("kind", "content", "complaint"),
    [
        ("secret", b"", "data: is empty"),
        ("secret", b"x" * (500 << 10), ""),
        ("secret", b"x" * ((500 << 10) + 1), "at most 500 KiB"),
        ("config", b"x" * (1000 << 10), ""),
        ("config", b"x" * ((1000 << 10) + 1), "at most 1000 KiB"),
        ("config", b"x" * (2 << 20), "larger than 1 MiB"),
    ],
)
def test_the_size_is_limited(run: Run, write: Callable[..., str], kind: str, content: bytes, complaint: str) -> None:
    said = run(kind, "create", "large", write(content))
    assert complaint in said and bool(complaint) == said.startswith("Error")


def test_placeholders_are_checked_if_there_shall_be_any(run: Run, write: Callable[..., str]) -> None:
    file = write('{{.Task.Slott}} {{ secret "x" }}')
    assert "of \"a\": '{{.Task.Slott}}': .Task.Slott is not" in run(
        "secret", "create", "--template-driver", "golang", "a", file
    )
    assert not run("secret", "create", "a", file).startswith("Error")
    file = write(b'\xff{{.Task.Slot}} {{ secret "x" }} {{ config "y" }} {{ env "Z" }}')
    assert not run("config", "create", "--template-driver", "golang", "b", file).startswith("Error")
    assert "'jinja' is not known" in run("config", "create", "--template-driver", "jinja", "c", file)


def test_new_content_rolls_the_services_and_a_rollback_brings_the_old_content_back(
    managers: ServedApi, run: Run, write: Callable[..., str]
) -> None:
    run("secret", "create", "key", write("one"))
    run("secret", "create", "other", write("other"))
    before = use(managers, secrets=[types.FileReference(name="key", target="/etc/key")])
    untouched = use(managers, "cache", secrets=[types.FileReference(name="other")])
    assert run("secret", "update", "-d", "key", write("two")) == "key\nweb\n"
    assert run("service", "diff", "web") == "~ Secrets: key on /etc/key (other content)\n"
    after = managers.api.snapshot.services[before.id]
    assert (secret_of(managers), after.previous_revision_id) == (b"two", before.revision_id)
    assert after.spec.task.container.secrets[0].target == "/etc/key"
    assert managers.api.snapshot.services[untouched.id].revision_id == untouched.revision_id
    assert len(run("secret", "ls", "-q", "--filter", "name=key").split()) == 1

    managers.call("UpdateService", control.UpdateServiceRequest(reference="web", rollback=True))
    assert secret_of(managers) == b"one"
    run("service", "update", "-d", "--env-add", "A=1", "--no-resolve-image", "web")
    run("secret", "update", "-d", "--label-add", "a=b", "key")
    assert secret_of(managers) == b"one", "an update changes only what it names"
    run("secret", "rotate", "-d", "key")
    assert secret_of(managers) == b"two"


def test_labels_change_without_a_new_version(managers: ServedApi, run: Run, write: Callable[..., str]) -> None:
    id_ = run("secret", "create", "key", write("one")).strip()
    service = use(managers, secrets=[types.FileReference(name="key")])
    run("secret", "update", "-d", "--label-add", "a=b", "key")
    (stored,) = managers.api.snapshot.table(kinds.SECRET)
    assert (stored.id, stored.spec.data, dict(stored.spec.labels)) == (id_, b"one", {"a": "b"})
    assert managers.api.snapshot.services[service.id].revision_id == service.revision_id


def test_an_empty_secret_is_refused_also_as_new_content(
    managers: ServedApi, run: Run, write: Callable[..., str]
) -> None:
    """A pipe from a program that failed has no content. `rotate` then reported success and changed nothing."""
    run("secret", "create", "key", write("one"))
    assert "is empty" in run("secret", "rotate", "key", write(""))
    run("config", "create", "site", write("one"))
    assert run("config", "update", "site", write("")) == "site\n"


def test_a_dry_run_changes_nothing(managers: ServedApi, run: Run, write: Callable[..., str]) -> None:
    run("secret", "create", "key", write("one"))
    use(managers, secrets=[types.FileReference(name="key")])
    assert "DESIRED STATE" in run("secret", "rotate", "--dry-run", "key", write("two"))
    assert secret_of(managers) == b"one"


def test_a_job_takes_a_new_secret_without_being_waited_for(
    managers: ServedApi, run: Run, write: Callable[..., str]
) -> None:
    run("secret", "create", "key", write("one"))
    job = ("--mode", "replicated-job", "--secret", "key", "--no-resolve-image")
    run("service", "create", "-d", "--name", "setup", *job, "web")
    assert secret_of(managers, "setup") == b"one"
    assert run("secret", "rotate", "--dry-run", "key") == "", "no task is replaced"
    assert run("secret", "rotate", "--wait-timeout", "1s", "key", write("two")) == "key\nsetup\n"
    assert secret_of(managers, "setup") == b"two"


def test_a_secret_that_a_service_uses_in_an_old_version_stays(
    managers: ServedApi, run: Run, write: Callable[..., str]
) -> None:
    run("secret", "create", "key", write("one"))
    use(managers, secrets=[types.FileReference(name="key")])
    (stored,) = managers.api.snapshot.table(kinds.SECRET)

    def update(data: bytes) -> None:
        spec = packed(types.FileSpec(name="key", data=data))
        request = control.UpdateObjectRequest(
            kind="secret", reference=stored.id, version=stored.meta.version, spec=spec
        )
        managers.call("UpdateObject", request)

    update(b"two")
    with pytest.raises(Conflict, match='secret "key" has a newer version than'):
        update(b"three")
    assert secret_of(managers) == b"one"
    assert 'secret "key" is used by service "web"; remove or update that first' in run("secret", "rm", "key")
    run("service", "update", "-d", "--secret-rm", "key", "--no-resolve-image", "web")
    assert run("secret", "rm", "key") == "key\n"
    assert len(managers.api.snapshot.table(kinds.SECRET)) == 0, "all versions are gone"


def test_services_cannot_use_what_there_is_not(managers: ServedApi, run: Run, write: Callable[..., str]) -> None:
    with pytest.raises(NotFound, match='secret "key" was not found; `swarmctl secret ls`'):
        use(managers, secrets=[types.FileReference(name="key")])
    run("secret", "create", "key", write("one"))
    with pytest.raises(InvalidArgument, match=r"secrets and configs have the target '/run/secrets/key'"):
        use(
            managers,
            secrets=[types.FileReference(name="key")],
            configs=[types.FileReference(name="key", target="/run/secrets/key")],
        )
    for target in ("../../etc/passwd", "/", "."):
        with pytest.raises(InvalidArgument, match=r"secrets\[key\].target: .* cannot be the path of a file"):
            use(managers, secrets=[types.FileReference(name="key", target=target)])
