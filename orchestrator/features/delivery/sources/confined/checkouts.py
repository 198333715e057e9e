"""Checks out a commit with its submodules and Git LFS files, in the directory that earlier polls have used.

Git keeps an index of the files that it wrote, and so writes only those that differ.
"""

import hashlib
import os
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from orchestrator.features.delivery.sources.confined import lfs
from orchestrator.features.delivery.sources.confined.limits import CACHE
from orchestrator.features.delivery.sources.confined.programs import (
    CommitRefused,
    Credentials,
    RepositoryUnreadable,
    run,
)
from orchestrator.features.delivery.sources.confined.remotes import Remote, server_for_messages

MAX_NESTING = 8  # of submodules
MAX_PACKS = 200  # of one repository; each fetch adds one or two, and Git searches them all
_SHA1_DIGITS = 40
_WHOLE_HISTORY = 2**31 - 1  # as a depth, by the manual of git-fetch
_SKIP = "set `update = none` for it in .gitmodules if the stack does not need it"


class FetchFailed(RepositoryUnreadable):
    """A fetch has failed although the server has just listed the branch.

    The cause may be a commit that an earlier poll fetched, so a retry with an empty Git directory may work."""


class Submodule(NamedTuple):
    directory: Path
    remote: Remote
    commit: str


class Checkout:
    """Checks out one repository into `directory`.

    The methods raise RepositoryUnreadable, CommitRefused and OSError.

    With `is_partial`, Git makes a partial clone where the server supports it: it downloads only the files it checks out."""

    def __init__(
        self, remote: Remote, credentials: Credentials, commit: str, directory: Path, *, is_partial: bool = False
    ) -> None:
        self.commit = commit
        self._remote, self._credentials, self._directory, self._is_partial = remote, credentials, directory, is_partial
        self._git_directory = Path(CACHE, "git", _sha256_of(str(directory)))
        hashes = "sha1" if len(commit) == _SHA1_DIGITS else "sha256"
        origin = _sha256_of(f"{remote.url} {hashes} {is_partial}")
        if (
            self._pop_marker("origin") != origin
            or len(list(self._git_directory.glob("objects/pack/*.pack"))) > MAX_PACKS
        ):
            self._git_directory.mkdir(parents=True, exist_ok=True)
            empty_directory(self._git_directory)
            run("git", "init", "--quiet", "--bare", f"--object-format={hashes}", str(self._git_directory))
            self._git("remote", "add", "--", "origin", remote.url)
        self._write_marker("origin", origin)

    def _write_marker(self, name: str, value: str) -> None:
        (self._git_directory / name).write_text(value)

    def _pop_marker(self, name: str) -> str:
        """Returns the value that `_write_marker` has stored under `name`, or "", and deletes it.

        If this poll fails before it writes a new value, the next poll finds none, and so does not reuse the half-written
        files."""
        file = self._git_directory / name
        value = file.read_text() if file.exists() else ""
        file.unlink(missing_ok=True)
        return value

    def _git(self, *arguments: str) -> str:
        return run("git", "-C", str(self._directory), f"--git-dir={self._git_directory}", "--work-tree=.", *arguments)

    def _fetch(self, *arguments: str) -> None:
        self._git("fetch", "--quiet", "--no-tags", "--no-recurse-submodules", "--refmap=", *arguments)

    def fetch(self, ref: str) -> str:
        """Fetches the newest commit of `ref`, and returns its subject."""
        try:
            self._fetch("--depth=1", *(["--filter=blob:none"] if self._is_partial else []), "origin", ref)
        except RepositoryUnreadable as error:
            raise FetchFailed(str(error)) from None
        self.commit, _, subject = self._git("log", "-1", "--format=%H %s", "FETCH_HEAD", "--").partition(" ")
        return subject

    def _fetch_commit(self) -> None:
        try:
            self._fetch("--depth=1", "origin", self.commit)
        except RepositoryUnreadable:  # some servers hand out only branches and tags
            refs = ("+refs/heads/*:refs/remotes/origin/*", "+refs/tags/*:refs/tags/*")
            self._fetch(f"--depth={_WHOLE_HISTORY}", "--prune", "origin", *refs)
            if not self._git("rev-list", "-1", "--ignore-missing", self.commit, "--"):
                raise RepositoryUnreadable(f"the server lacks its commit {self.commit[:7]}; push that commit") from None

    def write(self, path: str = "", nesting: int = 0) -> str:
        """Checks out the commit's directory `path` (by default all of it), with its submodules and LFS files. Returns the
        id of its tree."""
        self._git("update-ref", "refs/fetched", self.commit)  # the next fetch tells the server that we have it
        tree = self._tree_id(path)
        entries = self._git("ls-tree", "-r", "-z", tree).split("\0")
        submodules = list(self._submodules_to_check_out(entries, path))
        # Git neither removes the files of a submodule, nor rewrites a file whose attributes have changed.
        attributes = [each for each in entries if each.endswith(".gitattributes")]
        layout = _sha256_of(repr((attributes, [each.directory for each in submodules])))
        if self._pop_marker("layout") != layout:
            empty_directory(self._directory)
        self._git("read-tree", "--reset", "-u", tree)
        self._write_marker("layout", layout)
        self._replace_lfs_pointers(path, [each.directory for each in submodules])
        for submodule in submodules:
            self._fetch_and_check_out_submodule(*submodule, nesting + 1)
        return tree

    def _replace_lfs_pointers(self, path: str, submodules: Sequence[Path]) -> None:
        pointers = list(lfs.find_lfs_pointers(self._directory, submodules))
        settings = self._read_git_config(".lfsconfig") if pointers else {}
        wanted = []
        for pointer in pointers:
            name = PurePosixPath(path, pointer.file.relative_to(self._directory))
            if not lfs.is_excluded_from_fetch(name, settings.get("lfs.fetchexclude", "")):
                wanted.append(pointer)
        if wanted:
            lfs.LfsDownloader(self._remote, self._credentials, settings.get("lfs.url", "")).replace(wanted)

    def _fetch_and_check_out_submodule(self, directory: Path, remote: Remote, commit: str, nesting: int) -> None:
        if nesting > MAX_NESTING:
            raise CommitRefused(f'the submodule "{directory}" is nested more than {MAX_NESTING} deep; {_SKIP}')
        if directory.resolve() != directory.absolute():  # it could overwrite the settings of Git
            raise CommitRefused(
                f'the path of the submodule "{directory}" contains a symbolic link; remove the link or the submodule'
            )
        try:
            checkout = Checkout(remote, self._credentials, commit, directory)
            checkout._fetch_commit()
        except RepositoryUnreadable as error:
            raise RepositoryUnreadable(f'the submodule "{directory}": {error}') from None
        checkout.write(nesting=nesting)

    def _tree_id(self, path: str) -> str:
        if not path:
            return self._git("rev-parse", f"{self.commit}^{{tree}}").strip()
        entry = self._git("ls-tree", self.commit, "--", path).split()
        if entry[1:2] != ["tree"]:
            raise CommitRefused(f'it has no directory "{path}"; choose another with `source update --path`')
        return entry[2]

    def _read_git_config(self, file: str) -> dict[str, str]:
        """The settings in a Git configuration file at the top of the commit."""
        if not self._git("ls-tree", self.commit, "--", file):
            return {}
        listed = self._git("config", "--null", "--list", "--no-includes", f"--blob={self.commit}:{file}")
        return dict(entry.partition("\n")[::2] for entry in listed.split("\0"))

    def _submodules_to_check_out(self, entries: Sequence[str], path: str) -> Iterator[Submodule]:
        """Yields the submodules among the `ls-tree` lines `entries`, except those with `update = none` in .gitmodules.

        Raises CommitRefused if a submodule has no URL, or is on another server than this repository."""
        links = [each.split("\t", 1) for each in entries if each.startswith("160000 ")]
        settings = self._read_git_config(".gitmodules") if links else {}
        sections = {Path(value): key.removesuffix(".path") for key, value in settings.items() if key.endswith(".path")}
        for entry, name in links:
            section, directory = sections.get(Path(path, name), ""), self._directory / name
            if settings.get(f"{section}.update") == "none":
                continue
            if not (url := settings.get(f"{section}.url")):
                raise CommitRefused(
                    f'the submodule "{directory}" has no URL in .gitmodules; add one, or remove the submodule'
                )
            if (remote := self._remote.submodule_remote(url)) is None:
                raise CommitRefused(
                    f'the submodule "{directory}" is at {server_for_messages(url)}, not on the server of its parent; '
                    f"mirror it there, or {_SKIP}"
                )
            yield Submodule(directory, remote, entry.split()[2])


def empty_directory(directory: Path) -> None:
    """Removes everything in the directory. It follows no links."""
    for entry in directory.iterdir():
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        else:
            entry.unlink()


def _sha256_of(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()
