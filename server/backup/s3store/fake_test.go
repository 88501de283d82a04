package s3store

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestMain(m *testing.M) {
	for name, value := range map[string]string{
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "tercet", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_PROFILE": "",
		"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull, "AWS_MAX_ATTEMPTS": "",
	} {
		os.Setenv(name, value)
	}
	m.Run()
}

// bucket is an S3 server in memory with a clock that tests move.
type bucket struct {
	url string

	mu      sync.Mutex
	now     time.Time
	objects map[string]*object
	// intercept sees each request first, and reports whether it has responded.
	intercept func(w http.ResponseWriter, r *http.Request, key string) bool
}

type object struct {
	data     []byte
	modified time.Time
	class    string
}

func newBucket(t *testing.T) (*bucket, *Store) {
	b := &bucket{now: time.Now(), objects: map[string]*object{}}
	server := httptest.NewServer(b)
	t.Cleanup(server.Close)
	b.url = server.URL
	s, err := Open(t.Context(), "s3://b", b.url, false)
	if err != nil {
		t.Fatal(err)
	}
	return b, s
}

func (b *bucket) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

func (b *bucket) advance(d time.Duration) { b.change(func() { b.now = b.now.Add(d) }) }

// once calls f before the next request with the method whose key or listed folder has the prefix.
func (b *bucket) once(method, prefix string, f func()) {
	b.change(func() {
		b.intercept = func(_ http.ResponseWriter, r *http.Request, key string) bool {
			if r.Method == method && strings.HasPrefix(key+r.URL.Query().Get("prefix"), prefix) {
				b.change(func() { b.intercept = nil })
				f()
			}
			return false
		}
	})
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/b"), "/")
	body, _ := io.ReadAll(r.Body)
	b.mu.Lock()
	intercept := b.intercept
	b.mu.Unlock()
	if intercept != nil && intercept(w, r, key) {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	w.Header().Set("Date", b.now.UTC().Format(http.TimeFormat))
	switch o := b.objects[key]; {
	case strings.Contains(r.Header.Get("Authorization"), "accept-encoding") || r.Header.Get("Accept-Encoding") != "identity":
		refuse(w, http.StatusForbidden, "SignatureDoesNotMatch")
	case r.Method == http.MethodPut:
		b.objects[key] = &object{body, b.now, "STANDARD"}
	case r.Method == http.MethodDelete:
		delete(b.objects, key)
	case key == "":
		io.WriteString(w, "<ListBucketResult>")
		for key, o := range b.objects {
			if strings.HasPrefix(key, r.URL.Query().Get("prefix")) {
				fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified><StorageClass>%s</StorageClass></Contents>",
					key, len(o.data), o.modified.UTC().Format(time.RFC3339), o.class)
			}
		}
		io.WriteString(w, "</ListBucketResult>")
	case o == nil:
		refuse(w, http.StatusNotFound, "NoSuchKey")
	case o.class == "GLACIER" || o.class == "DEEP_ARCHIVE":
		refuse(w, http.StatusForbidden, "InvalidObjectState")
	default:
		w.Header().Set("Content-Length", strconv.Itoa(len(o.data)))
		w.Write(o.data)
	}
}

func refuse(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}
