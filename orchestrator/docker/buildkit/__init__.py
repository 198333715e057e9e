"""BuildKit's messages, translated: what a client wants built (`frontend`), and the steps that it sees (`progress`)."""
