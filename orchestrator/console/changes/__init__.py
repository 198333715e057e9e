"""What users can change on the pages. `plan` says what a change consists of, and `confirmation` makes it safe."""
