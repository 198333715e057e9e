"""No ordinary command loses data: random commands without `--force`, `--yes` or a removal of data, while hosts fail."""
