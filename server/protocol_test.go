package server

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// Load balancers probe with HTTP/1.0 and no Host. Other paths still need one.
func TestHealthWithoutHost(t *testing.T) {
	_, base := start(t, Options{Backend: &fakeBackend{}})
	for path, want := range map[string]int{"/livez": 200, "/readyz": 200, "/healthz?verbose": 200, "/v1/topics": 400} {
		conn, err := net.Dial("tcp", strings.TrimPrefix(base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(conn, "GET "+path+" HTTP/1.0\r\n\r\n")
		if res, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || res.StatusCode != want {
			t.Errorf("%s: %v, %v; want %d", path, res, err, want)
		}
		conn.Close()
	}
}

func TestDelayAsLongAsTheRetention(t *testing.T) {
	t.Parallel()
	_, base := start(t, Options{Backend: newNode(t), VirtualClock: true})
	m := manager{t, base}
	m.do(200, "PUT", "/v1/topics/capped", `{"retentionMaxSeconds":600}`, nil)
	sendMessage(t, base, "capped", []byte("x"), wire.HeaderDelay, "600")
	sendMessage(t, base, "named", []byte("x"), wire.HeaderDelay, "600", wire.HeaderRetention, "600")
	m.advance(630 * time.Second)
	for _, topic := range []string{"capped", "named"} {
		if got := bodiesOf(t, base, topic, "g"); len(got) != 1 {
			t.Errorf("%s: %v", topic, got)
		}
	}
}

func gzipped(b []byte) []byte {
	var out bytes.Buffer
	w, _ := gzip.NewWriterLevel(&out, gzip.BestSpeed)
	w.Write(b)
	w.Close()
	return out.Bytes()
}

func TestCompressedBatch(t *testing.T) {
	t.Parallel()
	backend := &fakeBackend{}
	_, base := start(t, Options{Backend: backend})
	send := func(encoding string, body []byte) reply {
		return call(t, "POST", base+"/api/v3/topic/t/batch", body, "Content-Type", "multipart/mixed; boundary=b", "Content-Encoding", encoding)
	}
	batch := func(n int, body string) []byte {
		return gzipped([]byte(strings.Repeat("--b\r\nContent-Type: text/plain\r\n\r\n"+body+"\r\n", n) + "--b--"))
	}
	for _, body := range []string{"small", strings.Repeat("spooled ", 100<<10)} {
		expect(t, send("gzip", batch(5, body)), 200, "")
		if m := backend.last().(*proto.Publish).Messages[0]; string(m.Body) != body || len(m.Headers) > 0 {
			t.Errorf("stored %.40q with the headers %v", m.Body, m.Headers)
		}
	}
	stored, good := backend.last(), batch(1, "x")
	for name, c := range map[string]struct {
		r    reply
		code string
		says string
	}{
		"another encoding": {send("br", good), "invalid_header", `\"br\"`},
		"not gzip":         {send("gzip", []byte("--b\r\n\r\nx\r\n--b--")), "invalid_body", "gzip"},
		"truncated":        {send("gzip", good[:len(good)-3]), "invalid_body", "gzip"},
		"too large":        {send("gzip", bytes.Repeat(gzipped(make([]byte, 1<<20)), limits.LargeBatchBytesMax>>20+1)), "message_too_large", "bytes"},
	} {
		if c.r.code() != c.code || !strings.Contains(string(c.r.body), c.says) || backend.last() != stored {
			t.Errorf("%s: %v", name, c.r)
		}
	}
	handles := gzipped([]byte(`{"receiptHandles":["` + proto.NewSealer(fakeSecret).Receipt(proto.Receipt{Topic: 1, Group: 1, Epoch: 1}) + `"]}`))
	expect(t, call(t, "POST", base+"/api/v3/topic/t/consumer/g/acknowledge", handles, "Content-Encoding", "gzip"), 200, "")
}

func TestKeyLimitIsInBytes(t *testing.T) {
	_, base := start(t, Options{Backend: &fakeBackend{}})
	r := call(t, "POST", base+"/api/v3/topic/t", []byte("x"), wire.HeaderIdempotencyKey, strings.Repeat("ü", 129))
	expect(t, r, 400, "invalid_header")
	if !strings.Contains(string(r.body), "256 bytes") {
		t.Error(r)
	}
}
