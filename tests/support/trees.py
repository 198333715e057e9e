"""Small file trees, written down as dictionaries.

A name that ends with a slash is a directory. A value that begins with `-> ` is the target of a link.
Any other value is a file's text.
"""

import os
import random
import struct
from collections.abc import Mapping
from pathlib import Path

NET_RAW = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)  # as `setcap cap_net_raw+ep` writes it


def write_tree(root: Path, files: Mapping[str, str]) -> Path:
    root.mkdir(parents=True, exist_ok=True)
    for name, value in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if name.endswith("/"):
            path.mkdir(exist_ok=True)
        elif value.startswith("-> "):
            path.symlink_to(value[3:])
        else:
            path.write_text(value)
    return root


def read_tree(root: Path) -> dict[str, str]:
    """Lists a directory only if it is empty."""
    found = {}
    for directory, names, files in os.walk(root):
        for path in (Path(directory, name) for name in names + files):
            name = str(path.relative_to(root))
            if path.is_symlink():
                found[name] = f"-> {path.readlink()}"
            elif path.is_file():
                found[name] = path.read_text()
            elif not path.is_dir():
                found[name] = "(special)"
            elif not any(path.iterdir()):
                found[f"{name}/"] = ""
    return found


def random_path(rng: random.Random) -> str:
    return "/".join(rng.choices(["a", "b", "ab", "a.b"], k=rng.randint(1, 3)))


def random_tree(rng: random.Random, outside: str = "") -> dict[str, str]:
    """Few different names, so that patterns and links often hit. Some links name the directory `outside`."""
    files: dict[str, str] = {}
    for number in range(rng.randint(5, 25)):
        path = random_path(rng)
        if not any(f"{path}/".startswith(f"{other.rstrip('/')}/") or other.startswith(f"{path}/") for other in files):
            start = rng.choice(["", "", "/", "../", "../../../", f"{outside}/"])
            link = f"-> {start}{rng.choice([random_path(rng), 'a', 'b', '.'])}"
            files.update(rng.choice([{path: str(number)}, {path: str(number)}, {path: link}, {f"{path}/": ""}]))
    return files


def random_pattern(rng: random.Random) -> str:
    names = ["a", "a", "b", "ab", "*", "*", "**", "a*", "?", "*.b", "[ab]", "[^a]", "a**", "**b"]
    return "/".join(rng.choices(names, k=rng.randint(1, 3)))
