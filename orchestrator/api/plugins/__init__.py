"""The calls about managed plugins. `changes` decides, and `calls` asks registries and nodes."""
