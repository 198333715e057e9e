FROM examples
ENV DJANGO_SETTINGS_MODULE=shop.settings PYTHONUNBUFFERED=1
WORKDIR /application
# The base image has no bytecode. This writes it, so that each task starts faster.
RUN python3 -c "import django.core.management.commands.migrate, django.core.wsgi, gunicorn.app.wsgiapp, psycopg2, redis"
COPY shop shop
