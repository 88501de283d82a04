package server

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/textproto"
	"regexp"
	"sort"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

// mixedSizes has bodies that are buffered, written in place, and stored in parts.
var mixedSizes = []int{100_000, 0, 20, 220_000, flushAfter - 1, flushAfter, 1_100_000, 9000, 70_000, 70_000}

// Wherever a socket read ends inside a part's headers, the next one fits the SDK's buffer.
func TestNoReadAfterPartHeadersOverflowsTheSDK(t *testing.T) {
	t.Parallel()
	_, base := start(t, Options{Backend: newNode(t)})
	for i, size := range mixedSizes {
		sendMessage(t, base, "t", bytes.Repeat([]byte("x"), size), "X-Long", strings.Repeat("h", 1+i%3*7000))
	}
	// A request head above 4 KiB goes to net/http.
	for group, padding := range map[string]int{"direct": 1, "standard": 5000} {
		conn, err := net.Dial("tcp", strings.TrimPrefix(base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "POST /api/v3/topic/t/consumer/%s HTTP/1.1\r\nHost: %s\r\nContent-Length: 0\r\nAccept: multipart/mixed\r\n"+
			"Vqs-Max-Messages: 10\r\nX-Padding: %s\r\n\r\n", group, conn.RemoteAddr(), strings.Repeat("p", padding))
		body, positions := readChunks(t, conn)
		heads := regexp.MustCompile(`(?s)Content-Type: .*?\r\n\r\n`).FindAllIndex(body, -1)
		if len(heads) != len(mixedSizes) {
			t.Fatalf("%s: %d parts", group, len(heads))
		}
		for i, head := range heads[1:] {
			for cut := head[0]; cut < head[1]; cut++ {
				if n := sort.SearchInts(positions, positions[cut]+64<<10) - head[0]; n > 64<<10 {
					t.Fatalf("%s: after byte %d of the headers of part %d, the SDK buffers %d bytes", group, cut-head[0], i+1, n)
				}
			}
		}
	}
}

// Node.js 26 passes on each HTTP chunk by itself. The parser of @vercel/queue 0.1 adds it to less than a delimiter, and has 8 KiB.
func TestNoChunkOverflowsTheOldestSDK(t *testing.T) {
	t.Parallel()
	_, base := start(t, Options{Backend: newNode(t)})
	for _, size := range mixedSizes {
		sendMessage(t, base, "t", bytes.Repeat([]byte("x"), size))
	}
	conn, err := net.Dial("tcp", strings.TrimPrefix(base, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "POST /api/v3/topic/t/consumer/g HTTP/1.1\r\nHost: %s\r\nContent-Length: 0\r\nAccept: multipart/mixed\r\n"+
		"Vqs-Max-Messages: 10\r\nUser-Agent: @vercel/queue/0.1.1\r\n\r\n", conn.RemoteAddr())
	body, positions := readChunks(t, conn)
	room := 8<<10 - len("\r\n") - bytes.IndexByte(body, '\r')
	for i := range len(positions) - room {
		if positions[i+room]-positions[i] == room {
			t.Fatalf("the chunk with byte %d has more than %d bytes", i, room)
		}
	}
}

// readChunks returns a chunked response's body, and the position of each of its bytes on the wire.
func readChunks(t *testing.T, conn io.Reader) (body []byte, positions []int) {
	t.Helper()
	r := textproto.NewReader(bufio.NewReader(conn))
	status, _ := r.ReadLine()
	if h, err := r.ReadMIMEHeader(); err != nil || h.Get("Transfer-Encoding") != "chunked" {
		t.Fatal(status, h, err)
	}
	for at := 0; ; {
		line, _ := r.ReadLine()
		size, err := strconv.ParseInt(line, 16, 32)
		chunk := make([]byte, size+2)
		if _, failed := io.ReadFull(r.R, chunk); err != nil || failed != nil {
			t.Fatal(err, failed)
		}
		if size == 0 {
			return body, positions
		}
		at += len(line) + 2
		for i := range int(size) {
			positions = append(positions, at+i)
		}
		body, at = append(body, chunk[:size]...), at+len(chunk)
	}
}

func TestReceiveAsJSON(t *testing.T) {
	t.Parallel()
	_, base := start(t, Options{Backend: newNode(t)})
	for i, size := range mixedSizes {
		sendMessage(t, base, "t", bytes.Repeat([]byte{byte(i)}, size))
	}
	r := call(t, "POST", base+"/api/v3/topic/t/consumer/g", nil, "Accept", wire.MediaJSON, wire.HeaderMaxMessages, "10")
	var got struct{ Messages []struct{ Body []byte } }
	if err := json.Unmarshal(r.body, &got); err != nil || len(got.Messages) != len(mixedSizes) || r.header.Get("Content-Type") != wire.MediaJSON {
		t.Fatalf("%d messages, %v, %v", len(got.Messages), r.header, err)
	}
	for i, size := range mixedSizes {
		if !bytes.Equal(got.Messages[i].Body, bytes.Repeat([]byte{byte(i)}, size)) {
			t.Errorf("message %d differs", i)
		}
	}
}
