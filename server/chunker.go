package server

import (
	"math"
	"net/http"
	"strings"

	"tercet.dev/tercet/server/internal/httpconn"
)

// The multipart parser of @vercel/queue fails if a read ends inside a part's headers, and those bytes
// and the next read together exceed sdkBuffer. A sender cannot choose where reads end, so it has to
// keep the next one short:
//
//   - Node.js 26 passes on each HTTP chunk by itself, so chunks of chunkMax suffice.
//   - Earlier versions can join all chunks of one socket read, which has up to 64 KiB. One-byte chunks after
//     the headers take up as much of that read with their framing as the headers are long.
const (
	sdkBuffer = 64 << 10
	chunkMax  = 16 << 10
	// oldSDKChunkMax is the limit for @vercel/queue 0.1, whose parser also fails within a body: if a read is shorter than a delimiter
	// or ends in what may begin one, and those bytes and the next read together exceed 8 KiB.
	oldSDKChunkMax = 8000
	// byteChunkFraming is the framing of a one-byte chunk: its size and two line ends.
	byteChunkFraming = 5
	// byteChunksAfter is the distance from the headers to the one-byte chunks. The parser of
	// @vercel/queue 0.1.1 fails if a read ends within a delimiter's length of the headers.
	byteChunksAfter = 64
	// firstPacket is how much of a response's body arrives together with the response's headers.
	firstPacket = 512
)

// A chunker writes a response body, and chooses the HTTP chunks near the headers of multipart parts.
// Its offsets count the bytes of the body.
type chunker struct {
	w http.ResponseWriter
	r *http.Request

	written int
	// sizeMax is the size of a small chunk.
	sizeMax int
	// smallUntil is the offset up to which chunks have at most sizeMax bytes.
	smallUntil int
	// bytewise lists the ranges to send in one-byte chunks, ordered by their start.
	bytewise []byteRange
}

type byteRange struct{ from, to int }

// protect announces a part's headers, at [from, to) of the bytes that are not yet written.
func (c *chunker) protect(from, to int) {
	end := c.written + to
	old := strings.HasPrefix(c.r.UserAgent(), "@vercel/queue/0.1.")
	if end <= firstPacket && !old || c.r.ProtoMajor != 1 || c.r.ProtoMinor == 0 {
		return
	}
	c.smallUntil, c.sizeMax = end+sdkBuffer, chunkMax
	if old {
		c.smallUntil, c.sizeMax = math.MaxInt, oldSDKChunkMax
	}
	if start := end + byteChunksAfter; end > firstPacket {
		c.bytewise = append(c.bytewise, byteRange{start, start + (to-from)/byteChunkFraming + 1})
	}
}

// Write implements io.Writer.
func (c *chunker) Write(p []byte) (int, error) {
	small := min(max(c.smallUntil-c.written, 0), len(p))
	if small > 0 {
		if err := httpconn.Corked(c.w, c.r, func() error { return c.writeSmall(p[:small]) }); err != nil {
			return 0, err
		}
	}
	n, err := c.w.Write(p[small:])
	c.written += n
	return small + n, err
}

func (c *chunker) writeSmall(p []byte) error {
	for response := http.NewResponseController(c.w); len(p) > 0; {
		for len(c.bytewise) > 0 && c.bytewise[0].to <= c.written {
			c.bytewise = c.bytewise[1:]
		}
		n := min(len(p), c.sizeMax)
		if len(c.bytewise) > 0 {
			n = min(n, max(c.bytewise[0].from-c.written, 1))
		}
		if _, err := c.w.Write(p[:n]); err != nil {
			return err
		}
		if err := response.Flush(); err != nil {
			return err
		}
		c.written, p = c.written+n, p[n:]
	}
	return nil
}
