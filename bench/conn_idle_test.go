package bench

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestIdleConnectionIsReplaced(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write([]byte(r.RemoteAddr))
	}))
	defer server.Close()
	c := newConn([]string{server.Listener.Addr().String()}, 0, time.Minute)
	defer c.Close()
	source := func() string {
		t.Helper()
		a, err := c.do(t.Context(), []byte("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"), nil)
		if err != nil {
			t.Fatal(err)
		}
		return string(a.body)
	}
	if first, second := source(), source(); first != second {
		t.Errorf("a connection in use was replaced: %s, then %s", first, second)
	}
	server.CloseClientConnections()
	c.used = c.used.Add(-2 * idleMax)
	source()
}
