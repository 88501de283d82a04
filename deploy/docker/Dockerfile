# Build from the repository root. With --pull, the image of Go has its latest security fixes.
#   docker build --pull -f deploy/docker/Dockerfile -t tercet .
#   docker build --pull -f deploy/docker/Dockerfile --target valkey -t tercet:valkey .
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS
ARG TARGETARCH
# The default is in internal/buildinfo/VERSION.
ARG VERSION
RUN CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -ldflags "-s -w -X main.version=$VERSION" -o /out/tercet ./cmd/tercet
RUN mkdir /out/empty

# In place of Valkey's image, from which it keeps the shell, the client and the user ID.
FROM valkey/valkey:9.2 AS valkey
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/tercet /usr/local/bin/tercet
COPY deploy/docker/entrypoint.sh /usr/local/bin/docker-entrypoint.sh
# The user redis is a second name for that ID, for services that come from Redis's image.
RUN cd /usr/local/bin \
 && chmod 755 docker-entrypoint.sh \
 && rm -f valkey-sentinel redis-sentinel valkey-check-* redis-check-* \
 && ln -sf docker-entrypoint.sh valkey-server \
 && ln -sf docker-entrypoint.sh redis-server \
 && ln -sf valkey-cli redis-cli \
 && echo 'redis:x:999:999::/data:/bin/sh' >>/etc/passwd && echo 'redis:x:999:' >>/etc/group \
 && mkdir -p /data && chown 999:999 /data && chmod 1777 /data
ENV TERCET_IN_IMAGE=true
# No USER: valkey-server starts as root, takes over a new bind mount, and then becomes user 999.
WORKDIR /data
VOLUME /data
# Not HTTP, which may be on loopback: Testcontainers and GitLab wait for exposed ports.
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["valkey-server"]

# The default target.
FROM scratch
# For push endpoints, OIDC issuers and S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/tercet /usr/local/bin/tercet
# A new named volume inherits this owner. There is no VOLUME, which would hide the data of a volume mounted at /var/lib.
COPY --from=build --chown=65532:65532 /out/empty /var/lib/tercet
COPY --from=build --chown=65532:65532 /out/empty /tmp
# Selects the defaults of cmd/tercet/internal/servercmd/image.go.
ENV TERCET_IN_IMAGE=true
USER 65532:65532
# HTTP, peers, Valkey.
EXPOSE 7300 7400 6379
ENTRYPOINT ["/usr/local/bin/tercet"]
CMD ["standalone"]
