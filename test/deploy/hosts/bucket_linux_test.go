//go:build integration && !portable

package hosts

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

// A bucket stands in for s3://acme. It accepts the access keys "hosts" and "operator".
type bucket struct {
	mu       sync.Mutex
	objects  map[string][]byte
	modified map[string]time.Time
}

// serveBucket also gives the operator credentials, and writes others for the hosts into the file hosts.key.
func (s *site) serveBucket() *bucket {
	b, l := new(bucket), s.listen(operatorIP+":0")
	b.empty()
	go http.Serve(l, b)
	s.Setenv("AWS_ENDPOINT_URL", "http://"+l.Addr().String())
	s.Setenv("AWS_ACCESS_KEY_ID", "operator")
	s.Setenv("AWS_SECRET_ACCESS_KEY", "secret-of-the-operator")
	s.run(`printf '[default]\naws_access_key_id = hosts\naws_secret_access_key = other\n' >hosts.key`)
	return b
}

func (b *bucket) empty() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.objects, b.modified = map[string][]byte{}, map[string]time.Time{}
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	b.mu.Lock()
	defer b.mu.Unlock()
	key, login := strings.Trim(strings.TrimPrefix(r.URL.Path, "/acme"), "/"), r.Header.Get("Authorization")
	switch data, exists := b.objects[key]; {
	case !strings.Contains(login, "=hosts/") && !strings.Contains(login, "=operator/"):
		http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
	case r.Method == http.MethodPut:
		b.objects[key], b.modified[key] = body, time.Now().UTC()
	case r.Method == http.MethodDelete:
		delete(b.objects, key)
	case exists:
		w.Header().Set("Content-Length", fmt.Sprint(len(data)))
		w.Write(data)
	case key != "":
		http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	default:
		var list string
		for key, data := range b.objects {
			if strings.HasPrefix(key, r.URL.Query().Get("prefix")) {
				list += fmt.Sprintf("<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified></Contents>",
					key, len(data), b.modified[key].Format(time.RFC3339))
			}
		}
		fmt.Fprintf(w, "<ListBucketResult>%s</ListBucketResult>", list)
	}
}
