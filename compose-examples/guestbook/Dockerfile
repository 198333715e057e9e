FROM python:3.15-slim
RUN pip install --no-cache-dir psycopg2-binary
COPY app.py /
CMD ["python3", "/app.py"]
