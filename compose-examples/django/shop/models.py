from django.db import models
from redis import Redis

queue = Redis("redis")


class Order(models.Model):
    shipped_by = models.TextField(default="")  # the worker's release
