"""Go's template language (pkg.go.dev/text/template), which Docker's users write in `--format` and in services.

`syntax` parses, `evaluation` renders, and `printing` formats values as Go does. A caller's `Dialect` decides which fields and
functions exist, so a template reaches nothing else. A `Budget` bounds the work. `define`, `template` and `block` are missing.
"""
