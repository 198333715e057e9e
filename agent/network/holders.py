"""Keeps the next holder of an address out of the views while flows to the last holder may exist. Pure.

Without its endpoint, this host has no route, rule or name for that task. All else in the view is programmed at once.
A task of the same service is not held back, because it is a right destination for these flows.
"""

from collections.abc import Callable
from dataclasses import replace

from agent.network.view import NetworkView, OverlayView

type _Services = dict[tuple[str, str], str]  # (network id, address) → service id


class AddressHolders:
    """Knows the service whose flows may lead to each address. `is_pending`: see `FlowCleaner`."""

    def __init__(self, is_pending: Callable[[str], bool]) -> None:
        self._is_pending = is_pending
        self._admitted: _Services = {}  # the backends of the last view
        self._in_rules: _Services = {}  # also those of earlier views, if the last one was not programmed in full
        self._withdrawn: _Services = {}

    def admit(self, view: NetworkView) -> NetworkView:
        """The part of the view that may be programmed now. That is the view itself if nothing is held back."""
        self._withdrawn = {key: service for key, service in self._withdrawn.items() if self._is_pending(key[1])}
        holders = self._withdrawn | self._in_rules
        overlays = tuple(_without_next_holders(overlay, holders) for overlay in view.overlays)
        self._admitted = {
            (overlay.network.id, one.address): one.service_id
            for overlay in overlays
            for one in overlay.endpoints
            if one.serving or one.starting
        }
        self._in_rules |= self._admitted
        is_whole = all(new is old for new, old in zip(overlays, view.overlays, strict=True))
        return view if is_whole else replace(view, overlays=overlays)

    def programmed(self) -> None:
        """Notes that the rules follow the admitted view, and that the cleaner knows its withdrawals."""
        self._withdrawn |= self._in_rules.items() - self._admitted.items()
        self._in_rules = dict(self._admitted)


def _without_next_holders(overlay: OverlayView, holders: _Services) -> OverlayView:
    network_id = overlay.network.id
    kept = [one for one in overlay.endpoints if holders.get((network_id, one.address)) in (None, one.service_id)]
    return overlay if len(kept) == len(overlay.endpoints) else replace(overlay, endpoints=tuple(kept))
