//go:build integration

package cells

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// begin sends the header of a request, and returns once the node has authenticated it and asks for
// the body. finish sends that, and returns the status.
func (n node) begin(request, body, token string) (finish func() int) {
	t, host := n.in.t, strings.TrimPrefix(n.URL(), "http://")
	conn, err := net.Dial("tcp", host)
	equal(t, "dial", err, nil)
	t.Cleanup(func() { conn.Close() })
	equal(t, "deadline", conn.SetDeadline(time.Now().Add(2*time.Minute)), nil)
	responses := bufio.NewReader(conn)
	send := func(text string) int {
		fmt.Fprint(conn, text)
		r, err := http.ReadResponse(responses, nil)
		equal(t, request, err, nil)
		defer r.Body.Close()
		return r.StatusCode
	}
	const header = "%s HTTP/1.1\r\nHost: %s\r\nAuthorization: %s\r\nContent-Type: application/json\r\n" +
		"Content-Length: %d\r\nExpect: 100-continue\r\n\r\n"
	equal(t, request, send(fmt.Sprintf(header, request, host, token, len(body))), http.StatusContinue)
	return func() int { return send(body) }
}

func TestRequestFromAPartitionIsNotForwardedPastARevocation(t *testing.T) {
	in := start(t, 1, 1)
	old, root, other := in.authenticate(), in.at(0), in.at(1)
	in.cut(1, 0)
	other.awaitUp(1)
	root.ok("DELETE /v1/tokens/old", "")
	publish := other.begin("POST /api/v3/topic/t", "{}", old)
	create := other.begin("POST /v1/tokens", `{"name":"mine","scopes":["admin"]}`, old)
	in.Partition(nil)
	in.awaitAll()
	equal(t, "publish", publish(), http.StatusTooManyRequests)
	equal(t, "new token", create(), http.StatusServiceUnavailable)
	other.publish("t", "x")
	contains(t, root.ok("GET /v1/topics/t", "").body, `"published":1,`)
}
