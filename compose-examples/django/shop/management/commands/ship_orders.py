from django.conf import settings
from django.core.management.base import BaseCommand

from shop.models import Order, queue


class Command(BaseCommand):
    help = "Ships the orders in the queue, and waits for more."

    def handle(self, *arguments, **options):
        while True:
            _, number = queue.blpop("orders")
            Order.objects.filter(pk=int(number)).update(shipped_by=settings.RELEASE)
