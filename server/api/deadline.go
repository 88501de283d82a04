package api

import (
	"bytes"
	"io"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/server/api/failover"
)

const (
	// holdMax is how long a node holds a request that it cannot serve, before it refuses it with the reason.
	holdMax = 15 * time.Second
	// refusalGrace is the time for that refusal to arrive.
	refusalGrace = time.Second
	// stallAfter is the time without progress after which a request is tried on another connection.
	stallAfter = 5 * time.Second
	// pollStallAfter replaces it for a receive, after its wait. Ending a receive can leave its messages leased.
	pollStallAfter = 10 * time.Second
	// progressBytesMin is the size above which the upload of a body counts as progress.
	progressBytesMin = 64 << 10
)

// A deadline bounds the attempts of one call. It counts from the first attempt, or from the end of its upload.
type deadline struct {
	patience time.Duration
	since    atomic.Pointer[time.Time]
}

func (d *deadline) restart() { d.since.Store(new(time.Now())) }

func (d *deadline) elapsed() time.Duration {
	if since := d.since.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

// left is the time until the call ends even if some servers have not been tried. A shorter patience ends only the
// retries, and no attempt that a slow node may still complete.
func (d *deadline) left() time.Duration { return max(d.patience, holdMax) - d.elapsed() }

// timeout is how long an attempt that begins now may make no progress.
func (d *deadline) timeout() time.Duration { return min(max(d.left(), 0), holdMax) + refusalGrace }

// An upload is a request's body that reports its progress.
type upload struct {
	body     *bytes.Reader
	progress func()
}

// Read implements io.Reader.
func (u upload) Read(p []byte) (int, error) {
	u.progress()
	return u.body.Read(p)
}

// A download is a response's body. The time in which its caller does not read is not blamed on the node.
type download struct {
	io.ReadCloser
	watched *failover.Request
}

// Read implements io.Reader.
func (d download) Read(p []byte) (int, error) {
	d.watched.Progress()
	defer d.watched.Pause()
	return d.ReadCloser.Read(p)
}
