# The image for workers and the dashboard. Replace "shop" with your module's name.
# BASE includes the tag, which hadolint cannot see.
# hadolint global ignore=DL3006
ARG BASE=python:3.15-slim

FROM ${BASE} AS build
WORKDIR /srv/shop
RUN python3 -m venv .venv
# requirements.txt must include rota-queue[postgres,web], and can refer to local wheels.
COPY requirements.txt *.whl ./
RUN .venv/bin/pip install --no-cache-dir --requirement requirements.txt

FROM ${BASE}
# An empty ROTA_URL is an error, so a container that is not given one fails instead of filling a file of its own.
ENV PATH=/srv/shop/.venv/bin:$PATH PYTHONUNBUFFERED=1 ROTA_URL=""
WORKDIR /srv/shop
COPY --from=build /srv/shop/.venv .venv
# Add a COPY line for each of your packages.
COPY *.py ./
# Kubernetes needs a numeric user ID to enforce runAsNonRoot.
USER 10001
HEALTHCHECK --interval=10s --timeout=3s --start-period=1m \
    CMD ["python", "-c", "from urllib.request import urlopen; urlopen('http://127.0.0.1:8080/healthz', timeout=2)"]
CMD ["rota", "worker", "shop", "--health", "0.0.0.0:8080"]
