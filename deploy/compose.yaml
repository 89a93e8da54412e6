# PostgreSQL, a worker and the dashboard on one machine. Put this file and the Dockerfile next to your code, set
# POSTGRES_PASSWORD and ROTA_WEB_TOKEN in .env, and run: docker compose up --detach --build
name: shop

x-rota: &rota
  # Without `image`, each service gets its own tag. Parallel builds of one tag can collide.
  build: .
  environment: &environment
    # An app with its own URL, or Django's, ignores this variable.
    ROTA_URL: postgresql://shop@db/shop
    PGPASSWORD: ${POSTGRES_PASSWORD:?set a long random value in .env}
  restart: unless-stopped
  # Reaps the orphaned subprocesses of killed tasks.
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  db:
    image: postgres:18
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set a long random value in .env}
    volumes: ["db:/var/lib/postgresql"]
    restart: unless-stopped
    # Allow time for the shutdown checkpoint.
    stop_grace_period: 2m
    healthcheck:
      # Probe over TCP, which is disabled until initialization has finished.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=shop]
      interval: 5s
      start_period: 2m

  migrate:
    <<: *rota
    # This migrates the store in ROTA_URL. If your app ignores that variable, add --app with its module.
    command: [rota, migrate]
    restart: on-failure
    healthcheck: {disable: true}
    depends_on:
      db: {condition: service_healthy}

  # For more workers: docker compose up --detach --scale worker=3
  worker:
    <<: *rota
    # Must exceed the worker's --grace (25 seconds by default) by more than the 10 seconds it may take to exit.
    stop_grace_period: 40s
    depends_on:
      migrate: {condition: service_completed_successfully}

  # http://127.0.0.1:8300/?token=… with the token from .env. Bound to localhost.
  web:
    <<: *rota
    # Replace "shop" with your module's name. Without --app, the dashboard ignores your app's `redact`.
    command: [rota, web, --app, shop, --host, 0.0.0.0, --changes]
    environment:
      <<: *environment
      ROTA_WEB_TOKEN: ${ROTA_WEB_TOKEN:?set a long random value in .env}
    ports: ["127.0.0.1:8300:8300"]
    healthcheck:
      test: [CMD, python, -c, "import socket; socket.create_connection(('127.0.0.1', 8300), 3)"]
    depends_on:
      migrate: {condition: service_completed_successfully}

volumes:
  db:
