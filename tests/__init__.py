from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]  # of the repository
GIT = ("git", "-c", f"safe.directory={ROOT}")  # Git would refuse root in the checkout of another user
