"""The options and files of BuildKit's clients, and the steps that they see."""

import stat

import pytest
from swarm.basics.errors import SwarmError
from swarm.buildkit.control_pb2 import CacheOptions, CacheOptionsEntry, Exporter, SolveRequest
from swarm.buildkit.session_pb2 import Stat
from swarm.v1.builds_pb2 import BuildOptions, StepProgress

from orchestrator.docker import build_cache
from orchestrator.docker.buildkit import files, frontend
from orchestrator.docker.buildkit.frontend import Export, OfferedDirectory
from orchestrator.docker.buildkit.progress import BuildProgress


@pytest.mark.parametrize(
    ("attributes", "sentence"),
    [
        ({"platform": "linux/amd64,linux/arm64"}, "one platform at a time"),
        ({"requestid": "frontend.lint"}, "--check"),
        ({"cgroup-parent": "/x"}, "--cgroup-parent"),
        ({"context:base": "oci-layout://x"}, "'base' cannot come from `oci-layout`"),
        ({"context": "client:of-another"}, "cannot come from `client`"),
        ({"shm-size": "-1"}, "is negative"),
    ],
)
def test_what_cannot_be_built_gets_a_sentence(attributes: dict[str, str], sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        frontend.options_of(attributes, Export())


@pytest.mark.parametrize(
    ("asked", "sentence"),
    [
        (SolveRequest(ExporterDeprecated="oci"), "as `oci`"),
        (SolveRequest(Cache=CacheOptions(Exports=[CacheOptionsEntry(Type="registry")])), "without --cache-to"),
        (SolveRequest(Exporters=[Exporter(Type="moby", Attrs={"annotation.a": "b"})]), "`annotation.a`"),
        (SolveRequest(Exporters=[Exporter(Type="moby"), Exporter(Type="tar")]), "once for each --output"),
        (SolveRequest(SourcePolicySession="s"), "source policy"),
    ],
)
def test_results_that_cannot_be_made_get_a_sentence(asked: SolveRequest, sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        frontend.export_of(asked)


def test_options_of_clients() -> None:
    attributes = {
        "image-resolve-mode": "pull",
        "add-hosts": "a=10.0.0.1,b=fe80::1",
        "build-arg:BUILDKIT_INLINE_CACHE": "1",
        "no-cache": "one,two",
        "context": "https://example.com/app.git#main",
        "context:base": "docker-image://docker.io/library/alpine:3",
        "context:near": "local:near",
    }
    assert frontend.options_of(attributes, Export(frontend.TAR)) == BuildOptions(
        file="Dockerfile",
        contexts={"": "https://example.com/app.git#main", "base": "docker-image://alpine:3"},
        hosts=["a:10.0.0.1", "b:fe80::1"],
        no_cache_stages=["one", "two"],
        pull=True,
        output=BuildOptions.OUTPUT_FILES,
    )
    assert frontend.sources_of(attributes, "s") == frontend.ClientSources({"near": OfferedDirectory("s", "near")}, None)
    assert frontend.sources_of(attributes | {"dockerfilekey": "d"}, "s").dockerfile == OfferedDirectory("s", "d")


def test_a_directory_keeps_its_copy_when_only_session_and_tag_change() -> None:
    def key(session: str, shared: str, tag: str) -> str:
        return frontend.kept_as(OfferedDirectory(session, "context"), shared, BuildOptions(tags=[tag]))

    assert key("s1", "app", "r:5000/web:1") == key("s2", "app", "r:5000/web:2")
    assert len({key("s", "app", "r:5000/web"), key("s", "app", "r:5000/api"), key("s", "other", "r:5000/web")}) == 3


def test_patterns_become_paths_to_follow() -> None:
    assert files.followed([b"/src/./a/*.py", b"b/", b"../c", b"!d"]) == ["[!]d", "b", "c", "src/a/*.py"]
    assert files.followed([b"a", b"."]) == files.followed([b"/"]) == []


def test_files_of_clients() -> None:
    linked = files.entry_of(Stat(path=b"\xff", mode=0o755 | 1 << 23, size=3, modTime=5, linkname=b"first"))
    assert linked is not None and (linked.mode, linked.link, linked.size) == (stat.S_IFREG | 0o4755, b"", 3)
    assert linked.stamp
    unpacked = files.entry_of(Stat(path=b"a", mode=0o644, size=3, modTime=5 * 10**9))
    assert unpacked is not None and not unpacked.stamp, "other contents may have the same time"
    assert files.entry_of(Stat(path=b"socket", mode=1 << 24)) is None


def test_steps_run_side_by_side() -> None:
    progress = BuildProgress("r", lambda: 5.0)
    updates = [
        progress.step(StepProgress(number=1, title="slow")),
        progress.step(StepProgress(number=2, title="known", state=StepProgress.STATE_CACHED)),
        progress.step(StepProgress(number=1, output=b"said", stderr=True)),
        progress.step(StepProgress(number=3, title="other", state=StepProgress.STATE_CANCELLED)),
        progress.abandon("cut off"),
    ]
    steps = [step for update in updates for step in update.vertexes]
    assert [(step.name, step.cached, step.HasField("completed"), step.error) for step in steps] == [
        ("slow", False, False, ""),
        ("known", True, True, ""),
        ("other", False, True, "context canceled"),
        ("slow", False, True, "cut off"),
    ]
    assert [(log.vertex, log.stream, log.msg) for log in updates[2].logs] == [(steps[0].digest, 2, b"said")]


def test_filters_of_the_cache() -> None:
    assert build_cache.filters_of(["type==regular,id~=abc", ""]) == {"type": ["regular"], "id": ["abc"]}
    with pytest.raises(SwarmError, match="invalid filter 'description~=x'"):
        build_cache.filters_of(["description~=x"])
