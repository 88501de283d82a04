# Build the program first: CGO_ENABLED=0 GOOS=linux go build -o worker .
FROM alpine:3
COPY worker /worker
USER nobody
ENTRYPOINT ["/worker"]
