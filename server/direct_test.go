package server

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// deliveries answers each command by its topic's name.
func deliveries(_ context.Context, p raft.Proposal) (raft.Reply, error) {
	command, err := proto.DecodeCommand(p.Command)
	if err != nil {
		return raft.Reply{}, err
	}
	reply := raft.Reply{Index: 7, Term: 3, Zones: 3}
	switch c := command.(type) {
	case *proto.Publish:
		switch c.Topic {
		case "refused":
			return reply, errs.Of(errs.NoLeader)
		case "unknown":
			return reply, errs.Of(errs.OutcomeUnknown)
		case "panic":
			panic("a mistake")
		}
		reply.Published = proto.Published{Index: 7, Pos: 1, Count: uint32(len(c.Messages))}
	case *proto.Settle:
		reply.Codes = []errs.Code{errs.OK}
	case *proto.Receive:
		size := map[string]int{"small": 10, "middle": 5 << 10, "large": 300 << 10}[c.Topic]
		for i := range c.Max {
			if size > 0 {
				reply.Deliveries = append(reply.Deliveries, proto.Delivery{ContentType: "text/plain", Body: bytes.Repeat([]byte{byte('a' + i)}, size), Count: 1, PublishedAt: 1,
					ID: proto.MessageID{Index: 1, Kind: proto.KindPlain}, Receipt: proto.Receipt{Topic: 1, Group: 1, Epoch: 1}})
			}
		}
	}
	return reply, nil
}

// TestDirectAnswers sends the same requests on a connection that is served directly and on one that net/http serves, and
// compares the answers byte by byte.
func TestDirectAnswers(t *testing.T) {
	s, err := New(Options{Backend: &fakeBackend{propose: deliveries}, Limits: Limits{Requests: 100}})
	if err != nil {
		t.Fatal(err)
	}
	var handedOver atomic.Int32 // requests that net/http has read
	handler := s.conns.HTTP.Handler
	s.conns.HTTP.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handedOver.Add(1)
		handler.ServeHTTP(w, r)
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go s.Serve(l)
	defer s.Close()
	base := "http://" + l.Addr().String()
	host := strings.TrimPrefix(base, "http://")
	receipt := proto.NewSealer(fakeSecret).Receipt(proto.Receipt{Topic: 1, Group: 1, Epoch: 1})
	request := func(method, path, body string, headers ...string) string {
		head := method + " /api/v3/topic/" + path + " HTTP/1.1\r\nHost: " + host + "\r\nX-Request-Id: one\r\n"
		for _, h := range headers {
			head += h + "\r\n"
		}
		return head + fmt.Sprintf("Content-Length: %d\r\n\r\n", len(body)) + body
	}
	batch := string(wire.AppendFrame(nil, nil, []byte("x")))
	for name, raw := range map[string]string{
		"send":                 request("POST", "t", "x", "Content-Type: text/plain"),
		"empty":                request("POST", "t", ""),
		"body of 100 KiB":      request("POST", "t", strings.Repeat("x", 100<<10)),
		"batch":                request("POST", "t/batch", batch, "Content-Type: "+wire.MediaBatch, "Accept: "+wire.MediaBatch),
		"acknowledge":          request("DELETE", "t/consumer/g/lease/"+receipt, ""),
		"extend":               request("PATCH", "t/consumer/g/lease/"+receipt, `{"visibilityTimeoutSeconds":5}`),
		"bad receipt":          request("DELETE", "t/consumer/g/lease/x", ""),
		"refused":              request("POST", "refused", "x"),
		"unknown":              request("POST", "unknown", "x"),
		"panic":                request("POST", "panic", "x"),
		"bad header, no body":  request("POST", "t", "", "Vqs-Retention-Seconds: x"),
		"bad header and body":  request("POST", "t", strings.Repeat("x", 200<<10), "Vqs-Retention-Seconds: x"),
		"bad name":             request("POST", "a.b", "x"),
		"not found":            request("POST", "t/nothing", "x"),
		"method":               request("DELETE", "t", ""),
		"extension too long":   request("PATCH", "t/consumer/g/lease/"+receipt, strings.Repeat("x", 5<<10)),
		"wrong host":           strings.Replace(request("POST", "t", "x"), host, "example.com", 1),
		"other site":           request("POST", "t", "x", "Origin: http://example.com"),
		"no messages":          request("POST", "t/consumer/g", "", "Accept: "+wire.MediaBatch),
		"a small message":      request("POST", "small/consumer/g", "", "Accept: "+wire.MediaBatch),
		"ten small messages":   request("POST", "small/consumer/g", "", "Accept: "+wire.MediaNDJSON, "Vqs-Max-Messages: 10"),
		"ten of 5 KiB":         request("POST", "middle/consumer/g", "", "Accept: "+wire.MediaBatch, "Vqs-Max-Messages: 10"),
		"ten of 300 KiB":       request("POST", "large/consumer/g", "", "Accept: "+wire.MediaBatch, "Vqs-Max-Messages: 10"),
		"ten of 300 KiB, JSON": request("POST", "large/consumer/g", "", "Accept: "+wire.MediaNDJSON, "Vqs-Max-Messages: 10"),
	} {
		t.Run(name, func(t *testing.T) {
			before := handedOver.Load()
			one := answers(t, host, raw, "")
			if handedOver.Load() != before {
				t.Fatal("is left to net/http")
			}
			if two := answers(t, host, raw, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"); one != two {
				t.Errorf("answered\n%.2000q, and by net/http\n%.2000q", one, two)
			}
		})
	}
}

// answers sends first, whose answer does not matter, and then the request twice, in pieces and all at once, and returns
// the answers and how the connection ends.
func answers(t *testing.T, host, request, first string) string {
	conn, err := net.Dial("tcp", host)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	in := bufio.NewReader(conn)
	if first != "" {
		io.WriteString(conn, first)
		res, err := http.ReadResponse(in, nil)
		if err != nil {
			t.Fatal(err)
		}
		io.Copy(io.Discard, res.Body)
	}
	var all strings.Builder
	end := strings.Index(request, "\r\n\r\n") + 4
	for _, cut := range []int{min(end+1, len(request)), len(request)} {
		io.WriteString(conn, request[:cut])
		io.WriteString(conn, request[cut:])
		var head bytes.Buffer
		for {
			line, err := in.ReadSlice('\n')
			head.Write(line)
			if err != nil {
				// Whether that is an end or a reset depends on when the request came.
				fmt.Fprintf(&all, "%s closed", head.Bytes())
				return all.String()
			}
			if len(line) == 2 {
				break
			}
		}
		all.Write(date.ReplaceAll(head.Bytes(), []byte("Date: now")))
		res, err := http.ReadResponse(bufio.NewReader(io.MultiReader(&head, in)), nil)
		if err != nil {
			t.Fatal(err)
		}
		// What was read ahead of the next answer is none: it comes only after its request.
		_, err = io.Copy(&all, res.Body)
		fmt.Fprintf(&all, "%v\n", err)
	}
	return all.String()
}

var date = regexp.MustCompile(`Date: [^\r]*`)

// TestDirectThenNot: what follows a request in the same packet is served too, directly or not, and in order.
func TestDirectThenNot(t *testing.T) {
	_, base := start(t, Options{Backend: &fakeBackend{}})
	host := strings.TrimPrefix(base, "http://")
	conn, err := net.Dial("tcp", host)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	send := "POST /api/v3/topic/t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx"
	io.WriteString(conn, send+send+"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"+send+send)
	in := bufio.NewReader(conn)
	for i, want := range []int{201, 201, 200, 201, 201} {
		res, err := http.ReadResponse(in, nil)
		if err != nil || res.StatusCode != want {
			t.Fatalf("answer %d: %v, %v", i, res, err)
		}
		io.Copy(io.Discard, res.Body)
	}
}

// TestDirectHeads: what is remembered of a request's head is not taken for the next one's.
func TestDirectHeads(t *testing.T) {
	backend := &fakeBackend{}
	_, base := start(t, Options{Backend: backend})
	conn, err := net.Dial("tcp", strings.TrimPrefix(base, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	in := bufio.NewReader(conn)
	var got []string
	heads := []string{"Content-Type: text/plain\r\n", "Content-Type: text/plain\r\n", "Content-Type: text/html\r\nX-A: b\r\n", "Vqs-Idempotency-Key: k\r\n"}
	for i, head := range heads {
		fmt.Fprintf(conn, "POST /api/v3/topic/t%d HTTP/1.1\r\nHost: localhost\r\n%sContent-Length: 1\r\n\r\nx", i, head)
		res, err := http.ReadResponse(in, nil)
		if err != nil || res.StatusCode != http.StatusCreated {
			t.Fatalf("%q: %v, %v", head, res, err)
		}
		io.Copy(io.Discard, res.Body)
		p := backend.commands[i].(*proto.Publish)
		got = append(got, fmt.Sprintf("%s %s %d %s", p.Topic, p.Messages[0].ContentType, len(p.Messages[0].Headers), p.Messages[0].Key))
	}
	want := []string{"t0 text/plain 0 ", "t1 text/plain 0 ", "t2 text/html 1 ", "t3 application/octet-stream 0 k"}
	if !slices.Equal(got, want) {
		t.Errorf("published %q, want %q", got, want)
	}
}

// TestRequestOfTheGone: a server that stood still does not carry out requests whose clients have hung up since.
func TestRequestOfTheGone(t *testing.T) {
	var proposed atomic.Int32
	s, _ := start(t, Options{Backend: &fakeBackend{propose: func(ctx context.Context, _ raft.Proposal) (raft.Reply, error) {
		if ctx.Err() == nil {
			proposed.Add(1)
		}
		return raft.Reply{}, errs.Of(errs.Internal)
	}}})
	listeners, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", listeners[0].Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = io.WriteString(conn, "POST /api/v3/topic/t/consumer/g HTTP/1.1\r\nHost: localhost\r\nAccept: application/x-ndjson\r\nContent-Length: 0\r\n\r\n")
	if err = errors.Join(err, conn.(*net.TCPConn).CloseWrite()); err != nil {
		t.Fatal(err)
	}
	go s.Serve(listeners[0]) // until the server ends
	if _, err := io.Copy(io.Discard, conn); err != nil {
		t.Fatal(err)
	}
	if proposed.Load() != 0 {
		t.Error("a receive was carried out for a client that had hung up")
	}
}
