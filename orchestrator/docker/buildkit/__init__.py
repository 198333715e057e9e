"""BuildKit's messages, translated: what a client wants built (`frontend`), its `files`, and the `progress`."""
