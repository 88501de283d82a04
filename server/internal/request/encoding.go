package request

import (
	"compress/gzip"
	"errors"
	"io"
	"net/http"
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// gzipMemory is about what a gzip.Reader allocates.
const gzipMemory = 48 << 10

// DecodeBody undoes the Content-Encoding of a body that the server parses. Size limits then apply to the decoded bytes. The
// body of a send is never decoded: it is the message.
func (x *Context) DecodeBody() *errs.Error {
	values := x.R.Header["Content-Encoding"]
	if len(values) == 0 || x.R.ContentLength == 0 {
		return nil
	}
	switch encoding := strings.ToLower(strings.Join(values, ", ")); encoding {
	case "", "identity":
		return nil
	case "gzip", "x-gzip":
	default:
		return errs.New(errs.InvalidHeader, "Content-Encoding %.40q is not supported: use gzip or none", encoding)
	}
	if e := x.ReserveBytes(gzipMemory); e != nil {
		return e
	}
	r := *x.R // copy the request: the connection's fast path reuses the original
	r.Body, r.ContentLength = &gzipBody{raw: rawBody{r: http.MaxBytesReader(nil, x.R.Body, limits.LargeBatchBytesMax)}}, -1
	x.R = &r
	return nil
}

// rawBody remembers a failure of the connection, to tell it from corrupt gzip data.
type rawBody struct {
	r   io.Reader
	err error
}

func (b *rawBody) Read(p []byte) (int, error) {
	n, err := b.r.Read(p)
	if err != nil && err != io.EOF {
		b.err = err
	}
	return n, err
}

type gzipBody struct {
	raw rawBody
	z   *gzip.Reader
}

func (b *gzipBody) Read(p []byte) (n int, err error) {
	if b.z == nil {
		b.z, err = gzip.NewReader(&b.raw)
	}
	if err == nil {
		n, err = b.z.Read(p)
	}
	if err == nil || errors.Is(err, io.EOF) {
		return n, err
	}
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](b.raw.err); ok {
		return n, errs.New(errs.InvalidBody, "the compressed body has more than %d bytes", tooLarge.Limit)
	}
	if b.raw.err != nil {
		return n, b.raw.err
	}
	return n, errs.New(errs.InvalidBody, "the body has Content-Encoding gzip but is not valid gzip: %v", err)
}

func (b *gzipBody) Close() error { return nil }
