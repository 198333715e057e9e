"""Plans a COPY or ADD."""

import posixpath
import re
from urllib.parse import unquote

from swarm.basics.errors import InvalidArgument
from swarm.builds import urls
from swarm.builds.dockerfile.instruction import Instruction
from swarm.text.escaping import quoted

from agent.images.build.dockerfile.running import file_name
from agent.images.build.dockerfile.state import Scope, State, absolute
from agent.images.build.files.attributes import mode_change
from agent.images.build.graph import Copy, Download, Git, Selection, Text

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128}")


def plan_copy(state: State, instruction: Instruction, scope: Scope) -> tuple[Copy, str]:
    """The operation, and its line of the history."""
    documents = {"".join(document.opening.split()): document for document in instruction.documents}
    *sources, last = instruction.arguments
    if last in documents:
        raise InvalidArgument(f"{instruction.name} needs a destination after its here-document")
    paths = [state.expand.word(source) for source in sources if source not in documents]
    owner, mode, checksum = (state.expand.word(instruction.flag(name)) for name in ("chown", "chmod", "checksum"))
    mode_change(mode if len(mode) < 200 else quoted(mode))  # no mode is that long
    if checksum and (len(paths) != 1 or not urls.is_url(paths[0])):
        raise InvalidArgument("--checksum needs exactly one source, which is a URL or a Git repository")
    selections = [_selection(path, checksum, instruction, scope) for path in paths]
    for document in documents.values():
        content = state.expand.document(document.content) if document.expands else document.content
        selections.append(Selection(Text(file_name(document.name), content.encode()), "/"))
    written = state.expand.word(last)
    destination = absolute(state.directory, written)
    if posixpath.basename(written) in ("", ".") and destination != "/":
        destination += "/"
    copy = Copy(
        sources=tuple(selections),
        destination=destination,
        owner=owner,
        mode=mode,
        excludes=tuple(state.expand.word(p) if "$" in p else p for p in instruction.flags.get("exclude", ())),
        parents=instruction.flag("parents") == "true",
        link=instruction.flag("link") == "true",
    )
    flags = ["--parents" if copy.parents else "", owner and f"--chown={owner}", mode and f"--chmod={mode}"]
    names = [*map(urls.without_credentials, paths), *(f"<<{document.name}" for document in documents.values())]
    return copy, " ".join([instruction.name, *filter(None, flags), *names, written])


def _selection(source: str, checksum: str, instruction: Instruction, scope: Scope) -> Selection:
    if not urls.is_url(source):
        tree = scope.source(instruction.flag("from")) if instruction.flag("from") else scope.context
        pattern = absolute("/", source)
        if instruction.flag("parents") == "true" and "/./" in source:
            start, _, kept = source.partition("/./")
            pattern = f"{absolute('/', start).rstrip('/')}/.{absolute('/', kept)}"
        unpack = instruction.name == "ADD" and instruction.flag("unpack") != "false"
        return Selection(tree, pattern, unpack, climbs=posixpath.normpath(source).split("/")[0] == "..")
    if instruction.name != "ADD":
        raise InvalidArgument(f"COPY cannot download {quoted(urls.without_credentials(source))}; use ADD")
    if urls.is_git(source):
        if not re.fullmatch("[0-9a-f]{0,64}", checksum):
            raise InvalidArgument(f"--checksum={quoted(checksum)} is not the hash of a commit, or the start of one")
        return Selection(Git(source, instruction.flag("keep-git-dir") == "true", checksum), "/")
    if checksum and not _DIGEST.fullmatch(checksum):
        raise InvalidArgument(f"--checksum={quoted(checksum)} is not a digest; write sha256: and 64 hexadecimal digits")
    path = re.split("[?#]", source)[0].partition("://")[2].partition("/")[2]
    name = posixpath.basename(absolute("/", unquote(path).replace("\0", ""))) or "__unnamed__"
    return Selection(Download(source, name, checksum), "/", instruction.flag("unpack") == "true")
