# Build from the repository root:
#   docker build -f deploy/docker/Dockerfile -t tercet .
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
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

FROM scratch
# For push endpoints, OIDC issuers and S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/tercet /usr/local/bin/tercet
# A new named volume inherits this owner. There is no VOLUME, which would hide the data of a volume mounted at /var/lib.
COPY --from=build --chown=65532:65532 /out/empty /var/lib/tercet
COPY --from=build --chown=65532:65532 /out/empty /tmp
# Selects the defaults of cmd/tercet/image.go.
ENV TERCET_IN_IMAGE=true
USER 65532:65532
# HTTP, peers, Valkey.
EXPOSE 7300 7400 6379
ENTRYPOINT ["/usr/local/bin/tercet"]
CMD ["standalone"]
