package push

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestOnlyATrailingSlashRedirectIsFollowed(t *testing.T) {
	for _, c := range []struct {
		from, to       string
		status, wanted int
	}{
		{"/q", "/q/", 308, 2}, {"/q/?a=1", "/q?a=1", 307, 2}, {"/a%20b", "/a%20b/", 308, 2},
		{"/q", "/q/", 301, 1}, {"/q", "/q", 308, 1}, {"/q", "/r/", 308, 1}, {"/q", "/q/?a=1", 308, 1}, {"/q", "/q%2F", 308, 1},
		{"/q", "https://127.0.0.1:PORT/q/", 308, 1}, {"/q", "//localhost:PORT/q/", 308, 1},
	} {
		requests := make(chan string, 16)
		app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			requests <- r.Header.Get("Authorization") + string(body)
			_, port, _ := strings.Cut(r.Host, ":")
			w.Header().Set("Location", strings.Replace(c.to, "PORT", port, 1))
			w.WriteHeader(c.status)
		}))
		req, _ := http.NewRequest(http.MethodPost, app.URL+c.from, strings.NewReader("body"))
		req.Header.Set("Authorization", "token")
		app.Client().CheckRedirect = onlyTrailingSlash
		res, err := app.Client().Do(req)
		if err != nil || len(requests) != c.wanted {
			t.Fatalf("%+v: %d requests, %v", c, len(requests), err)
		}
		res.Body.Close()
		app.Close()
		for range c.wanted {
			if got := <-requests; got != "tokenbody" {
				t.Errorf("%+v: the endpoint got %q", c, got)
			}
		}
	}
}
