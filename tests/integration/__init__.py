"""Tests that run other programs, such as HAProxy, nft, rsync and git, but need no lab."""
