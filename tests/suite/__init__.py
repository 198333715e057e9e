"""`./dev test`: runs pytest in stages (`stages`), and sums up their results (`summary`)."""
