# Milena in the shape of the apache/kafka image. From the root of the repository:
#   docker build -f docker/Dockerfile -t milena .
# With --build-arg ARCHIVE=PATH, it takes the binary from that release archive in the build context.
FROM rust:1.95-slim-bookworm AS build
WORKDIR /source
COPY . .
ARG ARCHIVE
RUN docker/build /out "$ARCHIVE"

FROM debian:bookworm-slim
LABEL org.opencontainers.image.title="milena" org.opencontainers.image.description="An independent implementation of Apache Kafka in Rust"
# The authorities for outbound TLS without a trust store, such as to an identity provider, and OpenSSL for the Helm chart.
# Health checks of compose files call `nc -z localhost 9092`. Unlike the traditional netcat, OpenBSD's also has IPv6.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates netcat-openbsd openssl \
    && rm -rf /var/lib/apt/lists/*
# OpenShift runs the image as any user of group 0. The working directory stays /, as in apache/kafka, so the default
# directories of `milena start` are links from there into the volume.
RUN useradd --create-home --uid 1000 --shell /bin/bash appuser \
    && mkdir -p /opt/kafka/bin /opt/kafka/config /etc/kafka/docker /etc/kafka/secrets /mnt/shared/config /var/lib/kafka/data \
    && chown --recursive appuser /opt/kafka /etc/kafka /mnt/shared /var/lib/kafka \
    && chmod --recursive g+w /opt/kafka/config /var/lib/kafka \
    && chmod o= /var/lib/kafka/data \
    && for name in data cluster secure secure-cluster; do ln -s /var/lib/kafka/data /milena-$name; done
# A later chown would put a second copy of each file into the image.
COPY --from=build --chown=appuser:0 /out/milena /opt/kafka/bin/milena
COPY --from=build /out/LICENSE /out/NOTICE /out/THIRD-PARTY-LICENSES /usr/share/doc/milena/
COPY --chown=appuser:0 docker/run docker/server.properties /etc/kafka/docker/
ENV PATH=/opt/kafka/bin:$PATH
# Kafka, the console with the metrics, and the schema registry.
EXPOSE 9092 9080 8081
VOLUME ["/etc/kafka/secrets", "/var/lib/kafka/data", "/mnt/shared/config"]
# Kubernetes can check runAsNonRoot only for a number.
USER 1000
RUN milena install-aliases /opt/kafka/bin
CMD ["/etc/kafka/docker/run"]
