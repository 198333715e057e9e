import os
from pathlib import Path

RELEASE = "1"

ALLOWED_HOSTS = [os.environ.get("DOMAIN", "localhost")]
INSTALLED_APPS = ["django.contrib.staticfiles", "shop"]
ROOT_URLCONF = "shop.urls"
STATIC_URL, STATIC_ROOT = "/static/", "/static"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "postgres",
        "USER": "postgres",
        "PASSWORD": Path("/run/secrets/password").read_text().strip(),
        "CONN_MAX_AGE": 60,
    }
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"]},
}
SECRET_KEY = os.urandom(32).hex()  # the shop signs nothing; with sessions, read it from a secret
