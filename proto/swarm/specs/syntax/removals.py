"""What users are told if the value of a flag such as `--env-rm` matches nothing. Pure."""

import ipaddress
import itertools
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, MutableMapping

from swarm.basics.errors import NotFound
from swarm.basics.names import some_of

type Warn = Callable[[str], object]  # shows the user a warning
MAX_SHOWN = 5  # entries
MAX_WORD = 80  # characters
_SEPARATORS = re.compile(r"[=!,:\s]+")


def no_match(flag: str, word: str, entries: Mapping[str, str] | Iterable[str]) -> str:
    """The warning for a removal that matches nothing.

    `entries` are the values of the flag that would match, perhaps each with the whole text of its entry."""
    return f"{flag} {shlex.quote(word[:MAX_WORD])} matches nothing; {what_matches(flag, word, entries)}"


def what_matches(flag: str, word: str, entries: Mapping[str, str] | Iterable[str]) -> str:
    """Names the entry that the user seems to mean, or else all. It shows no texts, because they may hold passwords."""
    texts = entries if isinstance(entries, Mapping) else {form: form for form in entries}
    if not texts:
        return "there is nothing to remove"
    given = _parts(word)
    similar = [form for form, text in texts.items() if _parts(form) <= given or given <= _parts(f"{form} {text}")]
    forms = sorted(map(shlex.quote, similar or texts))
    if len(similar) == 1:
        return f"did you mean {flag} {forms[0]}?"
    return f"it takes {'one of ' if len(forms) > 1 else ''}{some_of(forms, MAX_SHOWN)}"


def remove_keys(held: MutableMapping[str, str], keys: Iterable[str], flag: str, warn: Warn) -> None:
    """Removes entries from a map, such as labels."""
    known = list(held)
    for key in keys:
        if key not in known:
            warn(no_match(flag, key, known))
        held.pop(key, None)


def check_subnet_removals(flag: str, entries: Iterable[str], removed: Iterable[str]) -> None:
    """Raises NotFound if a removed subnet is no entry, but overlaps one that stays. Users would take it for closed."""
    held, gone = ([ipaddress.ip_network(text) for text in texts] for texts in (entries, removed))
    for subnet, entry in itertools.product(gone, held):
        if subnet not in held and entry not in gone and entry.overlaps(subnet):
            raise NotFound(
                f"{flag} {subnet} matches nothing, and the entry {entry} overlaps it; "
                "remove that entry, and add the parts that should stay"
            )


def _parts(text: str) -> set[str]:
    return {part.rstrip("/") for part in _SEPARATORS.split(text.lower()) if part}
