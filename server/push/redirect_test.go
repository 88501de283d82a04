package push

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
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

func TestRecordedRedirectNamesItsTarget(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", r.Header.Get("To"))
		w.WriteHeader(http.StatusTemporaryRedirect)
	}))
	defer app.Close()
	app.Client().CheckRedirect = onlyTrailingSlash
	for location, want := range map[string]string{
		"/login?token=secret": "HTTP 307: redirects are not followed (to /login)",
		strings.Replace(app.URL, "//", "//me:secret@", 1) + "/sso#secret": "(to " + app.URL + "/sso)",
		"https://www.example.com/hooks/secret":                            "(to https://www.example.com/.../...)",
		"/en/hooks/secret/":                                               "(to /en/.../.../)",
		"/v2/secret":                                                      "(to /v2/...)",
		"secret.php":                                                      "(to ...)",
		"/hooks/SECRET/login":                                             "(to /.../.../login)",
		"/":                                                               "(to /)",
		"?secret":                                                         "are not followed",
		"/%zz?secret":                                                     "/%zz",
	} {
		req, _ := http.NewRequest(http.MethodPost, app.URL+"/hooks/secret", nil)
		req.Header.Set("To", location)
		res, err := app.Client().Do(req)
		if got := classify(res, err, time.Now()).reason; !strings.HasSuffix(got, want) || strings.Contains(got, "secret") {
			t.Errorf("%s: %s", location, got)
		}
	}
}
