"""What a step reads, and its cache key. Pure.

A key covers the identity of the parent's result, the operation, and the digests of the files that the step copies or
mounts. It does not cover where these files come from, so a stage that runs again with the same output leaves its
readers cached.

A result's identity is random, because a command may give another result each time. A digest would have to read every
result.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import fields, is_dataclass
from hashlib import sha256

from agent.images.build.graph import BindMount, CacheMount, Copy, Operation, Run, Step, Tree

VERSION = 1  # raise it if the same operation gives another result than before
_NOT_IN_KEY = ("tree", "proxies", "climbs")


def mounted_trees(run: Run) -> list[tuple[Tree, str]]:
    """The tree and the path in it of each mount that has files."""
    return [(each.tree, each.path) for each in run.mounts if isinstance(each, BindMount | CacheMount) and each.tree]


def inputs(step: Step) -> list[Tree]:
    """The trees that a step reads besides its parent."""
    if isinstance(step.operation, Copy):
        return [source.tree for source in step.operation.sources]
    return [tree for tree, _ in mounted_trees(step.operation)] if isinstance(step.operation, Run) else []


def steps_of(result: Tree) -> Iterator[Step]:
    """Yields each step that `result` needs, once."""
    seen: set[Step] = set()
    pending = [result]
    while pending:
        tree = pending.pop()
        if isinstance(tree, Step) and tree not in seen:
            seen.add(tree)
            pending += [tree.parent, *inputs(tree)]
            yield tree


def step_key(parent: str, operation: Operation, digests: Sequence[str], settings: object = None) -> str:
    """The key of a step's result in the cache.

    `parent` is the identity of the parent's result. `settings` are options of the build that the step can observe."""
    return digest_of(parent, operation, digests, settings)


def mount_key(mount: CacheMount, digest: str) -> str:
    """Mounts with the same key share a directory. `digest` is that of its initial files."""
    return digest_of("cache mount", mount.id, mount.mode, mount.uid, mount.gid, digest)


def digest_of(*values: object) -> str:
    return sha256(json.dumps([VERSION, *values], default=_fields).encode()).hexdigest()


def _fields(value: object) -> object:
    assert is_dataclass(value), value
    named = {field.name: getattr(value, field.name) for field in fields(value) if field.name not in _NOT_IN_KEY}
    return [type(value).__name__, named]
