"""Two operators whose commands overlap, on services that no visitor could judge. The containers are the only evidence."""
