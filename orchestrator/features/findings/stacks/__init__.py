"""Findings about the delivery of stacks: releases, followed repositories and rehearsals. Begin with `releases`."""
