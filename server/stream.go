package server

import (
	"context"
	"io"
	"net/http"

	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// A Stream is a binary response body of any length, which a Route returns in place of a document. It is called exactly once.
// Its context ends when the client disconnects or the server drains. If it fails, the connection is aborted, so the client
// cannot mistake the response for a complete one.
type Stream func(ctx context.Context, w io.Writer) error

func (x *exchange) respondStream(ctx context.Context, status int, stream Stream) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(x.Drained, cancel)()
	h := x.W.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("X-Accel-Buffering", "no") // nginx would spool the response to its own disk
	h["Cache-Control"] = request.NoStore
	h["X-Content-Type-Options"] = request.NoSniff
	h[wire.HeaderRequestID] = []string{x.RequestID()}
	x.W.WriteHeader(status)
	if err := stream(ctx, streamWriter{x}); err != nil {
		x.Log.Warn("response aborted", "path", x.Pattern, "request_id", x.RequestID(), "error", err)
		x.Aborted = true
	}
}

// streamWriteMin is the minimum size from which a write's deadline is computed. Even a short write can block behind a full socket
// buffer, and a backup client stops reading while it retries an upload.
const streamWriteMin = 1 << 20

// streamWriter sends each write at once, under the deadline for its size.
type streamWriter struct{ x *exchange }

func (w streamWriter) Write(p []byte) (int, error) {
	w.x.SetWriteDeadline(int64(max(len(p), streamWriteMin)))
	n, err := w.x.W.Write(p)
	if err != nil {
		return n, err
	}
	return n, http.NewResponseController(w.x.W).Flush()
}
