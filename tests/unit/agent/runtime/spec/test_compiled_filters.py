"""A compiled filter goes only to containers with the same rules."""

from pathlib import Path

from swarm.host.seccomp import profile

from agent.runtime.spec.compiled_filters import CompiledFilters


def test_only_the_same_rules_get_it(tmp_path: Path) -> None:
    mighty, plain, unconfined = (
        {"annotations": {}, "linux": linux}
        for linux in ({"seccomp": profile(["CAP_SYS_ADMIN"])}, {"seccomp": profile([])}, {})
    )
    filters = CompiledFilters()
    filters.learn(plain, tmp_path)  # runc leaves no file
    (tmp_path / "seccomp.bpf").write_bytes(b"code")
    filters.learn(mighty, tmp_path)
    assert filters.added_to(mighty)["annotations"] == {"run.oci.seccomp_bpf_data": "Y29kZQ=="}
    assert (filters.added_to(plain), filters.added_to(unconfined)) == (plain, unconfined)
