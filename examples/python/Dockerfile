FROM python:3.13-slim
WORKDIR /app
COPY clients/python tercet-client
RUN pip install --no-cache-dir ./tercet-client
COPY examples/python .
USER nobody
# No shell, so that SIGTERM reaches the worker.
CMD ["python", "-m", "queue_worker"]
