"""Files of the kernel that stay open between two reads."""

import subprocess
from pathlib import Path

from agent.host.kernel_files import KernelFiles


def test_each_read_has_the_whole_current_text(tmp_path: Path) -> None:
    files = KernelFiles(tmp_path)
    assert files.read("count") == ""
    for text in ("long\n" * 10_000, "1\n"):
        (tmp_path / "count").write_text(text)
        assert files.read("count") == text


def test_a_file_that_the_kernel_removed_is_opened_again(tmp_path: Path) -> None:
    files, link = KernelFiles(tmp_path), tmp_path / "stat"
    for _ in range(2):
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
            link.unlink(missing_ok=True)
            link.symlink_to(f"/proc/{process.pid}/stat")
            assert files.read("stat").startswith(f"{process.pid} ")
    assert files.read("stat") == ""


def test_its_files_are_closed_with_it(tmp_path: Path) -> None:
    def is_open() -> bool:
        return any(each.resolve() == tmp_path / "count" for each in Path("/proc/self/fd").iterdir())

    (tmp_path / "count").touch()
    files = KernelFiles(tmp_path)
    files.read("count")
    assert is_open()
    del files
    assert not is_open()
