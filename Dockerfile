# Runs `plait serve` as a non-root user, with all data in /data.
#
#   docker build -t plait .
#   docker run -p 127.0.0.1:4150:4150 -v plait:/data plait --insecure
#   docker run -p 127.0.0.1:5672:5672 -v plait:/data plait --insecure --amqp 0.0.0.0:5672
#
# The broker listens on all container addresses, which requires TLS and users (docs/operations/security.md) or
# --insecure on a trusted network. See docker-compose.yml for a three-node cluster.
# PYTHON_IMAGE can be any image with Python 3.11 or newer and pip. Unless it is based on Debian or has a C compiler,
# also pass --build-arg COMPILE=0.

ARG PYTHON_IMAGE=python:3.15-slim

FROM ${PYTHON_IMAGE} AS build
# Optional package index, used only in the build stage
ARG PIP_INDEX_URL
ARG PIP_EXTRA_INDEX_URL
ARG PIP_TRUSTED_HOST
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore
ARG COMPILE=1
RUN if [ "$COMPILE" = 1 ] && ! command -v gcc; then \
        apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev; \
    fi
RUN python3 -m venv --without-pip /opt/plait
WORKDIR /source
COPY constraints.txt ./
ENV PIP_CONSTRAINT=/source/constraints.txt PIP_BUILD_CONSTRAINT=/source/constraints.txt
COPY pyproject.toml README.md LICENSE CHANGELOG.md ./
COPY compilation compilation
COPY plait plait
COPY replication replication
COPY cluster cluster
COPY node node
COPY gateways gateways
COPY server server
RUN env "PLAIT_COMPILE=$COMPILE" python3 -m pip wheel --no-deps --wheel-dir /wheels .
RUN python3 -m pip --python /opt/plait/bin/python3 install --no-compile "$(echo /wheels/plait-*.whl)[archive,oidc]" \
    && /opt/plait/bin/python3 -m compileall -q /opt/plait/lib

FROM ${PYTHON_IMAGE}
# OpenShift runs the image with an arbitrary user id, in group 0.
RUN groupadd --gid 10001 plait \
    && useradd --uid 10001 --gid plait --no-create-home --home-dir /data --shell /usr/sbin/nologin plait \
    && install -d -o plait -g 0 -m 0770 /data /archive
# Python's official images have no bytecode for the standard library, so every start would compile it again.
RUN python3 -m compileall -q -x '/(tests?|site-packages)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/plait /opt/plait
ENV PATH=/opt/plait/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    PLAIT_DATA=/data PLAIT_NATIVE=0.0.0.0:4150 PLAIT_LOG__FORMAT=json
USER 10001:10001
WORKDIR /data
VOLUME /data
# clients, other nodes, health and metrics, AMQP clients, Kafka clients, SQS and SNS clients, Redis clients,
# RabbitMQ's management API
EXPOSE 4150 4151 4152 5672 9092 9324 6379 15672
HEALTHCHECK --interval=5s --timeout=4s --start-period=60s --retries=3 \
    CMD ["python3", "-c", "from urllib.request import urlopen; urlopen('http://127.0.0.1:4152/healthz', timeout=3)"]
ENTRYPOINT ["plait", "serve"]
