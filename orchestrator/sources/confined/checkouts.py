"""Writes the files of a commit, with those of its submodules and of Git LFS."""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from orchestrator.sources.confined import lfs
from orchestrator.sources.confined.cache import Cache
from orchestrator.sources.confined.programs import Credentials, Failed, Refused, run
from orchestrator.sources.confined.remotes import Remote, shown_server

MAX_NESTING = 8  # of submodules
_SHA1_DIGITS = 40
_WHOLE_HISTORY = 2**31 - 1  # as a depth, by the manual of git-fetch
_SKIP = "set `update = none` for it in .gitmodules if the stack does not need it"


class Checkout:
    """Of one repository, into `directory`. The methods raise Failed and Refused.

    If `is_partial`, Git fetches only the files that it needs, if the server allows that."""

    def __init__(
        self,
        remote: Remote,
        credentials: Credentials,
        cache: Cache,
        commit: str,
        directory: Path,
        *,
        is_partial: bool = False,
    ) -> None:
        self.commit = commit
        self._remote, self._credentials, self._directory = remote, credentials, directory
        self._git_directory = Path(tempfile.mkdtemp(dir="/tmp"))
        self._cache, self._is_partial = cache, is_partial
        hashes = "sha1" if len(commit) == _SHA1_DIGITS else "sha256"
        run("git", "init", "--quiet", "--bare", f"--object-format={hashes}", str(self._git_directory))
        self._git("remote", "add", "--", "origin", remote.url)
        self._key = hashlib.sha256(os.fsencode(f"{remote.url} {hashes} {is_partial}")).hexdigest()
        cache.restore_repository(self._key, self._git_directory)

    def _git(self, *arguments: str) -> str:
        return run("git", "-C", str(self._directory), f"--git-dir={self._git_directory}", "--work-tree=.", *arguments)

    def _fetch(self, *arguments: str) -> None:
        self._git("fetch", "--quiet", "--no-tags", "--no-recurse-submodules", *arguments)

    def fetch(self, ref: str) -> str:
        """Returns the subject."""
        try:
            self._fetch("--depth=1", *(["--filter=blob:none"] if self._is_partial else []), "origin", ref)
        except Failed:
            self._cache.is_discarded = True  # the server has just listed `ref`, so it may object to a cached commit
            raise
        self.commit, _, subject = self._git("log", "-1", "--format=%H %s", "FETCH_HEAD", "--").partition(" ")
        return subject

    def _fetch_commit(self) -> None:
        try:
            self._fetch("--depth=1", "origin", self.commit)
        except Failed:  # some servers hand out only branches and tags
            refs = ("refs/heads/*:refs/remotes/origin/*", "refs/tags/*:refs/tags/*")
            self._fetch(f"--depth={_WHOLE_HISTORY}", "origin", *refs)
            if not self._git("rev-list", "-1", "--ignore-missing", self.commit, "--"):
                raise Failed(f"the server lacks its commit {self.commit[:7]}; push that") from None

    def write(self, path: str = "", nesting: int = 0, *, is_whole: bool = True) -> str:
        """Writes this directory of the commit, with submodules and LFS files if `is_whole`. Returns the id of its tree."""
        tree = self._tree(path)
        self._git("read-tree", "--reset", "-u", tree)
        self._cache.add_repository(self._key, self._git_directory, self.commit)
        if not is_whole:
            return tree
        pointers, submodules = list(lfs.pointers(self._directory)), list(self._submodules(tree, path))
        settings = self._settings(".lfsconfig") if pointers else {}
        shutil.rmtree(self._git_directory)  # makes room
        wanted = []
        for pointer in pointers:
            name = PurePosixPath(path, pointer.file.relative_to(self._directory))
            if not lfs.is_excluded(name, settings.get("lfs.fetchexclude", "")):
                wanted.append(pointer)
        if wanted:
            lfs.Downloads(self._remote, self._credentials, settings.get("lfs.url", "")).replace(wanted, self._cache)
        for directory, remote, commit in submodules:
            self._write_submodule(directory, remote, commit, nesting + 1)
        return tree

    def _write_submodule(self, directory: Path, remote: Remote, commit: str, nesting: int) -> None:
        if nesting > MAX_NESTING:
            raise Refused(f'the submodule "{directory}" is nested more than {MAX_NESTING} deep; {_SKIP}')
        if directory.resolve() != directory.absolute():  # it could overwrite the settings of Git
            raise Refused(f'the submodule "{directory}" is behind a symbolic link; remove one of them')
        try:
            checkout = Checkout(remote, self._credentials, self._cache, commit, directory)
            checkout._fetch_commit()
        except Failed as error:
            raise Failed(f'the submodule "{directory}": {error}') from None
        checkout.write(nesting=nesting)

    def _tree(self, path: str) -> str:
        if not path:
            return self._git("rev-parse", f"{self.commit}^{{tree}}").strip()
        entry = self._git("ls-tree", self.commit, "--", path).split()
        if entry[1:2] != ["tree"]:
            raise Refused(f'it has no directory "{path}"; choose another with `source update --path`')
        return entry[2]

    def _settings(self, file: str) -> dict[str, str]:
        """Of a file at the top of the commit."""
        if not self._git("ls-tree", self.commit, "--", file):
            return {}
        listed = self._git("config", "--null", "--list", "--no-includes", f"--blob={self.commit}:{file}")
        return dict(entry.partition("\n")[::2] for entry in listed.split("\0"))

    def _submodules(self, tree: str, path: str) -> Iterator[tuple[Path, Remote, str]]:
        """The directory, the repository and the commit of each."""
        entries = self._git("ls-tree", "-r", "-z", tree).split("\0")
        links = [each.split("\t", 1) for each in entries if each.startswith("160000 ")]
        settings = self._settings(".gitmodules") if links else {}
        sections = {Path(value): key.removesuffix(".path") for key, value in settings.items() if key.endswith(".path")}
        for entry, name in links:
            section, directory = sections.get(Path(path, name), ""), self._directory / name
            if settings.get(f"{section}.update") == "none":
                continue
            if not (url := settings.get(f"{section}.url")):
                raise Refused(
                    f'the submodule "{directory}" has no URL in .gitmodules; add one, or remove the submodule'
                )
            if (remote := self._remote.sibling(url)) is None:
                raise Refused(
                    f'the submodule "{directory}" is at {shown_server(url)}, not on the followed server; '
                    f"mirror it there, or {_SKIP}"
                )
            yield directory, remote, entry.split()[2]
