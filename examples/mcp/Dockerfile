# An image of the example's server, for docs/how-to/mcp-on-kubernetes.md.
FROM python:3.13-slim
COPY requirements.txt server.py /app/
RUN pip install --no-cache-dir -r /app/requirements.txt
USER 65534:65534
CMD ["python", "/app/server.py", "8000", "0.0.0.0"]
