"""Build instructions on their way to buildah."""

from __future__ import annotations

import subprocess

import pytest
from swarm.errors import InvalidArgument

from agent.images.instructions import DOCUMENTS, File, check_changes, for_buildah


def test_changes_of_a_commit_only_set_the_configuration() -> None:
    check_changes(['cmd ["sh"]', "ENV A=1 \\\n B=2", ""])
    for change in ("RUN true", "ENV A=1\nCOPY a b", "A=1"):
        with pytest.raises(InvalidArgument, match="is not a valid change command"):
            check_changes([change])


def test_copies_lose_their_link_flag() -> None:
    text = "COPY --link a b\nadd --chmod=755 \\\n  # why\n  --link=true --from=x a --link b\n"
    assert for_buildah(text)[0] == "COPY a b\nadd --chmod=755   --from=x a --link b\n"


@pytest.mark.parametrize(
    ("instruction", "printed"),
    [
        ("RUN <<EOF\n# it's 100%s\nA='a\\nb'\n\nprintf '%s\\n' \"$A\" \\\n c\nEOF\n", "a\\nb\nc\n"),
        ("RUN <<-'END'\n\tcat <<X\n\tx\n\tX\n\tEND\n", "x\n"),
        ("RUN <<EOF\r\necho a\r\nEOF\r\n", "a\n"),
        ("RUN A=1 && \\\n cat <<A && cat << 'B'\n$A\nA\n$A\nCOPY --link a b\nB\n", "1\n$A\nCOPY --link a b\n"),
    ],
)
def test_a_script_becomes_one_line_that_does_the_same(instruction: str, printed: str) -> None:
    first, run, last = for_buildah(f"FROM a\n{instruction}USER b")[0].split("\n")
    assert (first, last) == ("FROM a", "USER b")
    assert subprocess.check_output(["sh", "-c", run.removeprefix("RUN ")], text=True) == printed


def test_a_script_keeps_the_flags_of_its_step() -> None:
    assert for_buildah("RUN --mount=type=secret,id=a <<E\ntrue\nE")[0].startswith("RUN --mount=type=secret,id=a eval ")


@pytest.mark.parametrize(
    "text",
    [
        "FROM a\r\n\r\n# COPY --link a b \\\r\nRUN a \\\r\n  b",
        "RUN echo ' <<E' \" <<E\" $((1 << 2))\nE\n",
        "RUN cat <<UNFINISHED\nUSER a\n",
        "RUN echo \\\n  COPY --link a b\n",
        "COPY <<E /file\nCOPY --link $A b\nE\n",
        "COPY a <<E /directory/\nb\nE\n",
    ],
)
def test_everything_else_stays(text: str) -> None:
    assert for_buildah(text) == (text, [])


def test_copied_documents_become_files() -> None:
    text, files = for_buildah(
        "ADD --link --chmod=600 <<-a.txt <<'b' /etc/\n\t\\$A costs 5$\n\ta.txt\n\t$B\\n\nb\nUSER a\n"
    )
    assert files == [File("a.txt", "$A costs 5$\n"), File("b", "\t$B\\n\n")]
    assert text == f"COPY --chmod=600 --from={DOCUMENTS} {files[0].path} {files[1].path} /etc/\nUSER a\n"


def test_a_script_that_names_its_interpreter_is_mounted_and_its_step_changes_with_it() -> None:
    text, (file,) = for_buildah("RUN <<E\n#!/usr/bin/python3\nprint('$A')\nE\n")
    assert file == File("E", "#!/usr/bin/python3\nprint('$A')\n", 0o755)
    assert f"from={DOCUMENTS},source={file.path}," in text
    assert for_buildah("RUN <<E\n#!/usr/bin/python3\nprint('$B')\nE\n")[0] != text
