# A database and the tests that need it, as a CI job would run them: the tests' exit code is the command's.
#
#   orch -f examples/ci/stack.yaml ci db -- orch run --rm tests
#   CI_BREAK=1 orch -f examples/ci/stack.yaml ci --report report db -- orch run --rm tests        fails, to see that
#
# Shows: a one-shot job that waits for a healthy database, a data folder in memory, a secret from the environment,
# no published port, so that any number of such jobs run side by side (`--copy auto`).
name: ci

services:
  db:
    image: postgres:15-bookworm
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
      POSTGRES_DB: shop
    secrets: [password]
    # A database that exists only during the job needs neither a disk nor durable writes.
    tmpfs:
      - /var/lib/postgresql/data:uid=999,gid=999,mode=0700,size=512m
    command: [postgres, -c, fsync=off, -c, full_page_writes=off, -c, synchronous_commit=off]
    healthcheck:
      test: [CMD, pg_isready, -q, -h, 127.0.0.1, -U, postgres, -d, shop]
      interval: 5s
      start_period: 60s
      start_interval: 200ms

  tests:
    image: postgres:15-bookworm
    entrypoint: [sh, /tests.sh]
    environment:
      PGHOST: db
      PGUSER: postgres
      PGDATABASE: shop
      CI_BREAK: ${CI_BREAK:-}
    secrets: [password]
    configs:
      - source: tests
        target: /tests.sh
    depends_on:
      db:
        condition: service_healthy

secrets:
  password:
    environment: CI_DB_PASSWORD

configs:
  tests:
    file: ./tests.sh
