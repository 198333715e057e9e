"""Plans a COPY or ADD."""

from __future__ import annotations

import posixpath
import re
from urllib.parse import parse_qsl, unquote

from swarm.errors import InvalidArgument

from agent.images.build.dockerfile.instruction import Instruction, quoted
from agent.images.build.dockerfile.running import file_name
from agent.images.build.dockerfile.state import Scope, State, absolute
from agent.images.build.graph import Copy, Download, Git, Selection, Text

_HTTP = re.compile(r"https?://[^/?#]*(?P<path>[^?#]*)")
_GIT = re.compile(r"(?:git|ssh)://|[\w-]++@[\w.-]++:|https?://[^?#]*\.git(?:[?#]|$)")
_MODE = re.compile(r"0*[0-7]{1,4}|(?:[ugoa]*+(?:[-+=](?:[ugo]|[rwxXst]*+))++(?:,(?!$)|$))++")
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128}")
_REF_PREFIXES = {"ref": "", "branch": "refs/heads/", "tag": "refs/tags/"}


def plan_copy(state: State, instruction: Instruction, scope: Scope) -> tuple[Copy, str]:
    """The operation, and its line of the history."""
    documents = {"".join(document.opening.split()): document for document in instruction.documents}
    *sources, last = instruction.arguments
    if last in documents:
        raise InvalidArgument(f"{instruction.name} needs a destination after its here-document")
    paths = [state.expand.word(source) for source in sources if source not in documents]
    owner, mode, checksum = (state.expand.word(instruction.flag(name)) for name in ("chown", "chmod", "checksum"))
    if mode and not _MODE.fullmatch(mode):
        raise InvalidArgument(f"--chmod={quoted(mode)} is not a mode; write it as 0755 or u=rwX,go=rX")
    if checksum and (len(paths) != 1 or not _is_remote(paths[0])):
        raise InvalidArgument("--checksum needs exactly one source, which is a URL or a Git repository")
    selections = [_selection(path, checksum, instruction, scope) for path in paths]
    for document in documents.values():
        content = state.expand.document(document.content) if document.expands else document.content
        selections.append(_only_file(Text(file_name(document.name), content.encode())))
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
    names = [*map(without_login, paths), *(f"<<{document.name}" for document in documents.values())]
    return copy, " ".join([instruction.name, *filter(None, flags), *names, written])


def without_login(text: str) -> str:
    """Hides the user and password of URLs."""
    return re.sub(r"(?<=://)[^/@\s:]*+:[^/@\s]*+@", "xxxxx:xxxxx@", text)


def _is_remote(source: str) -> bool:
    return bool(_GIT.match(source) or _HTTP.match(source))


def _selection(source: str, checksum: str, instruction: Instruction, scope: Scope) -> Selection:
    if not _is_remote(source):
        tree = scope.source(instruction.flag("from")) if instruction.flag("from") else scope.context
        pattern = absolute("/", source)
        if instruction.flag("parents") == "true" and "/./" in source:
            start, _, kept = source.partition("/./")
            pattern = f"{absolute('/', start).rstrip('/')}/.{absolute('/', kept)}"
        return Selection(tree, pattern, instruction.name == "ADD" and instruction.flag("unpack") != "false")
    if instruction.name != "ADD":
        raise InvalidArgument(f"COPY cannot download {quoted(without_login(source))}; use ADD")
    url = _HTTP.match(source)
    if _GIT.match(source) or not url:
        return Selection(_repository(source, checksum, instruction.flag("keep-git-dir") == "true"), "/")
    if checksum and not _DIGEST.fullmatch(checksum):
        raise InvalidArgument(f"--checksum={quoted(checksum)} is not a digest; write sha256: and 64 hexadecimal digits")
    name = posixpath.basename(absolute("/", unquote(url["path"]).replace("\0", ""))) or "__unnamed__"
    return _only_file(Download(source, name, checksum), unpack=instruction.flag("unpack") == "true")


def _only_file(tree: Download | Text, *, unpack: bool = False) -> Selection:
    return Selection(tree, "/" + re.sub(r"[*\[\\]", "?", tree.name), unpack)


def _repository(source: str, checksum: str, keep_git_directory: bool) -> Git:
    """Moves the options of a query (`?branch=main&subdir=docs`) to where `Git` has them."""
    rest, _, fragment = source.partition("#")
    url, _, query = rest.partition("?")
    ref, _, directory = fragment.partition(":")
    for key, value in parse_qsl(query, keep_blank_values=True):
        if key in _REF_PREFIXES and not ref:
            ref = _REF_PREFIXES[key] + value.removeprefix(_REF_PREFIXES[key])
        elif key == "subdir" and not directory:
            directory = value
        elif key in ("checksum", "commit") and checksum in ("", value):
            checksum = value
        elif key == "keep-git-dir" and value in ("", "true", "false"):
            keep_git_directory = value != "false"
        else:
            raise InvalidArgument(
                f"the option {quoted(key)} of the Git URL is not supported, or conflicts with another one; "
                "there are ref, branch, tag, subdir, checksum and keep-git-dir"
            )
    if not re.fullmatch("[0-9a-f]{0,64}", checksum):
        raise InvalidArgument(f"the checksum {quoted(checksum)} is not the hash of a commit, or the start of one")
    fragment = f"{ref}:{directory}" if directory else ref
    return Git(f"{url}#{fragment}" if fragment else url, keep_git_directory, checksum)
