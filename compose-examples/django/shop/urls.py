from django.conf import settings
from django.http import HttpResponse
from django.urls import path

from shop.models import Order, queue

PAGE = """<!doctype html>
<link rel="stylesheet" href="/static/shop.css">
<h1>Shop, release {release}</h1>
<p>The last order was shipped by release {worker}.</p>
<form method="post"><button>Order an umbrella</button></form>
"""


def index(request):
    if request.method == "POST":
        queue.rpush("orders", Order.objects.create().pk)
    last = Order.objects.exclude(shipped_by="").last()
    return HttpResponse(PAGE.format(release=settings.RELEASE, worker=last.shipped_by if last else "none"))


urlpatterns = [path("", index)]
