"""Findings about the delivery of stacks: releases, followed repositories and trial restores. Begin with `releases`."""
