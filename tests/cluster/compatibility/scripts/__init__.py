"""Programs that run with the modules of another version. So they import nothing else of these tests."""
