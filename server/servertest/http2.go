package servertest

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

// The frames of HTTP/2 that the floods are made of (RFC 9113, section 6).
const (
	frameHeaders      = 1
	frameReset        = 3
	frameSettings     = 4
	framePing         = 6
	frameContinuation = 9

	flagAck        = 1
	flagEndStream  = 1
	flagEndHeaders = 4

	frameBytesMax = 16 << 10
)

func appendFrame(b []byte, kind, flags byte, stream uint32, payload []byte) []byte {
	b = append(b, byte(len(payload)>>16), byte(len(payload)>>8), byte(len(payload)), kind, flags)
	return append(binary.BigEndian.AppendUint32(b, stream), payload...)
}

// appendText appends an HPACK string literal without Huffman coding (RFC 7541, section 5).
func appendText(b []byte, s string) []byte {
	if len(s) < 127 {
		b = append(b, byte(len(s)))
	} else {
		b = binary.AppendUvarint(append(b, 127), uint64(len(s)-127))
	}
	return append(b, s...)
}

// HPACK prefixes of a literal header field: without indexing, or added to the dynamic table.
const (
	fieldOnce = 0x00
	fieldKept = 0x40
	// fieldAgain is the HPACK index of the newest entry in the dynamic table.
	fieldAgain = 0x80 | 62
)

func appendField(b []byte, how byte, name, value string) []byte {
	return appendText(appendText(append(b, how), name), value)
}

func postHead(host, path string, fields ...string) []byte {
	b := []byte{0x83, 0x87}               // :method POST, :scheme https
	b = appendText(append(b, 0x04), path) // :path
	b = appendText(append(b, 0x01), host) // :authority
	for i := 0; i < len(fields); i += 2 {
		b = appendField(b, fieldOnce, fields[i], fields[i+1])
	}
	return b
}

// http2Flood is a client that floods the server with one kind of HTTP/2 frame.
type http2Flood struct {
	// next appends the n-th piece of the flood to b. pieces is their total number.
	next   func(b []byte, n int) []byte
	pieces int
	// unread is set if the client never reads the server's frames.
	unread bool
	// ends is set if the server must close the connection. Otherwise it may also keep responding.
	ends bool
	// fine reports whether the frames are acceptable from a server that kept the connection open.
	fine func(http2Answers) bool
}

type http2Answers struct {
	resets int
	heads  [][]byte
}

// openStreamsMax is above any limit on concurrent streams that the server should allow a client.
const openStreamsMax = 1000

func http2Floods(host, topic string) map[string]http2Flood {
	path := func(p string) string { return strings.ReplaceAll(p, "TOPIC", topic) }
	send := postHead(host, path(sendPath), "content-length", "10")
	receive := postHead(host, path(receivePath), "accept", wire.MediaMultipart, strings.ToLower(wire.HeaderWait), "50")
	stream := func(n int) uint32 { return uint32(2*n + 1) }
	const streams = 10_000
	return map[string]http2Flood{
		"rapid reset": {pieces: 20_000, next: func(b []byte, n int) []byte {
			b = appendFrame(b, frameHeaders, flagEndHeaders|flagEndStream, stream(n), receive)
			return appendFrame(b, frameReset, 0, stream(n), []byte{0, 0, 0, 8}) // reset the stream with error code 8, CANCEL
		}},
		"many streams": {pieces: streams, next: func(b []byte, n int) []byte {
			return appendFrame(b, frameHeaders, flagEndHeaders, stream(n), send) // open a stream and never send its body
		}, fine: func(a http2Answers) bool { return a.resets >= streams-openStreamsMax }},
		"CONTINUATION": {pieces: 4096, ends: true, next: func(b []byte, n int) []byte {
			if n == 0 {
				return appendFrame(b, frameHeaders, 0, 1, send)
			}
			return appendFrame(b, frameContinuation, 0, 1, appendField(nil, fieldOnce, fmt.Sprint("x-", n), strings.Repeat("v", frameBytesMax-100)))
		}},
		"SETTINGS": {pieces: 50_000, next: func(b []byte, _ int) []byte {
			return appendFrame(b, frameSettings, 0, 0, nil)
		}},
		"PING": {pieces: 5_000_000, ends: true, unread: true, next: func(b []byte, _ int) []byte {
			return appendFrame(b, framePing, 0, 0, make([]byte, len(floodPing)))
		}},
		"HPACK": {pieces: 1, next: func(b []byte, _ int) []byte {
			head := appendField(bytes.Clone(send), fieldKept, "x-bomb", strings.Repeat("v", 3900))
			// Fill the frame with one-byte references to the large header, which decompress to 48 MB.
			head = append(head, bytes.Repeat([]byte{fieldAgain}, frameBytesMax-len(head))...)
			return appendFrame(b, frameHeaders, flagEndHeaders, 1, head)
		}, fine: func(a http2Answers) bool {
			return len(a.heads) == 1 && bytes.Contains(a.heads[0], []byte("431"))
		}},
	}
}

var floodPing = []byte("the end.")

// run sends the flood and returns an error if the server handles it wrongly.
func (f *http2Flood) run(host string, config *tls.Config) error {
	raw, err := net.Dial("tcp", host)
	if err != nil {
		return err
	}
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(patience))
	conn := tls.Client(raw, config)
	if err := conn.Handshake(); err != nil {
		return err
	}
	if p := conn.ConnectionState().NegotiatedProtocol; p != "h2" {
		return fmt.Errorf("the server speaks %q", p)
	}
	read := make(chan error, 1)
	if !f.unread {
		go func() { read <- f.answered(conn) }()
	}
	b := appendFrame([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), frameSettings, 0, 0, nil)
	for n := 0; n < f.pieces && err == nil; n++ {
		b = f.next(b, n)
		if len(b) >= frameBytesMax {
			_, err = conn.Write(b)
			b = b[:0]
		}
	}
	if err == nil {
		_, err = conn.Write(appendFrame(b, framePing, 0, 0, floodPing))
	}
	if !f.unread {
		err = <-read
	}
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("the server neither does what it should nor ends the connection: %w", err)
	case err == nil && f.ends:
		return errors.New("the server has taken everything")
	}
	return nil // the server responded correctly, or closed the connection
}

// answered reads frames until the server has acknowledged floodPing and sent the expected responses.
func (f *http2Flood) answered(conn io.Reader) error {
	in := bufio.NewReader(conn)
	var a http2Answers
	for pinged := false; !pinged || f.fine != nil && !f.fine(a); {
		var head [9]byte
		_, err := io.ReadFull(in, head[:])
		payload := make([]byte, int(head[0])<<16|int(head[1])<<8|int(head[2]))
		if err == nil {
			_, err = io.ReadFull(in, payload)
		}
		if err != nil {
			return fmt.Errorf("%d streams were refused and %d answered, with %.100q: %w", a.resets, len(a.heads), a.heads, err)
		}
		switch kind, flags := head[3], head[4]; {
		case kind == frameReset:
			a.resets++
		case kind == frameHeaders:
			a.heads = append(a.heads, payload)
		case kind == framePing && flags&flagAck != 0 && bytes.Equal(payload, floodPing):
			pinged = true
		}
	}
	return nil
}

// HTTP2 runs several HTTP/2 floods at once against a TLS server. It checks that other clients are still served, and that the floods store
// nothing.
func HTTP2(t *testing.T, target Target) {
	t.Helper()
	u, err := url.Parse(target.URL)
	if err != nil || u.Scheme != "https" {
		t.Fatalf("target %q: want a base URL of https", target.URL)
	}
	config := target.TLS.Clone()
	config.ServerName, config.NextProtos = u.Hostname(), []string{"h2"}
	topic := fmt.Sprint("http2-", time.Now().UnixNano())
	// CloseIdleConnections skips a connection whose last stream is still being cleaned up.
	client := &http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: config.Clone(), ForceAttemptHTTP2: true, IdleConnTimeout: time.Second}}
	defer client.CloseIdleConnections()
	ask := func(path string, header ...string) int {
		t.Helper()
		req, err := http.NewRequest("POST", target.URL+path, strings.NewReader("x"))
		if err != nil {
			t.Fatal(err)
		}
		for i := 0; i < len(header); i += 2 {
			req.Header.Set(header[i], header[i+1])
		}
		res, err := client.Do(req)
		if err != nil {
			t.Errorf("a client beside the floods: %v", err)
			return 0
		}
		defer res.Body.Close()
		io.Copy(io.Discard, res.Body)
		if res.ProtoMajor != 2 {
			t.Errorf("answered in %s", res.Proto)
		}
		return res.StatusCode
	}
	over, done := context.WithCancel(t.Context())
	var floods sync.WaitGroup
	for name, f := range http2Floods(u.Host, topic) {
		floods.Go(func() {
			if err := f.run(u.Host, config); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	go func() { floods.Wait(); done() }()
	served := 0
	for ; served < 20 || over.Err() == nil; served++ {
		if status := ask("/api/v3/topic/" + topic + "-beside"); status != http.StatusCreated {
			t.Errorf("a send beside the floods: %d", status)
			break
		}
	}
	<-over.Done()
	t.Logf("%d messages were sent beside the floods", served)
	if status := ask("/api/v3/topic/"+topic+"/consumer/after", "Accept", wire.MediaMultipart); status != http.StatusNoContent {
		t.Errorf("a receive from the topic of the floods: %d, want 204", status)
	}
}
