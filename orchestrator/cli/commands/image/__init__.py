"""`swarmctl image` and `swarmctl registry`. They build on `cli.images` and `cli.builds`."""
