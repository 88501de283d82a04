//go:build integration && !portable

package hosts

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// A bucket stands in for s3://acme. The secret of the access key ID is secret-of-ID.
type bucket struct {
	mu       sync.Mutex
	revoked  []string
	private  bool
	objects  map[string][]byte
	modified map[string]time.Time
}

// serveBucket also gives the operator credentials, and writes others for the hosts into the file hosts.key.
func (s *site) serveBucket() *bucket {
	b := new(bucket)
	b.empty()
	s.Setenv("AWS_ENDPOINT_URL", s.serve(b))
	s.Setenv("AWS_ACCESS_KEY_ID", "operator")
	s.Setenv("AWS_SECRET_ACCESS_KEY", "secret-of-operator")
	s.writeAccessKey("hosts")
	return b
}

// writeAccessKey writes the credentials file ID.key.
func (s *site) writeAccessKey(id string) {
	s.run(fmt.Sprintf(`printf '[default]\naws_access_key_id = %s\naws_secret_access_key = secret-of-%[1]s\n' >%[1]s.key`, id))
}

func (b *bucket) revoke(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.revoked = append(b.revoked, id)
}

// refuseOperator lets only the hosts use the bucket.
func (b *bucket) refuseOperator() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.private = true
}

var authorization = regexp.MustCompile(`Credential=(\w+)/\d+/([\w-]+)/.*SignedHeaders=([^,]+)`)

// accepts signs a request again, and compares the signatures.
func (b *bucket) accepts(r *http.Request) bool {
	m := authorization.FindStringSubmatch(r.Header.Get("Authorization"))
	date, err := time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date"))
	if m == nil || err != nil || slices.Contains(b.revoked, m[1]) {
		return false
	}
	signed := r.Clone(r.Context())
	maps.DeleteFunc(signed.Header, func(name string, _ []string) bool {
		return !slices.Contains(strings.Split(m[3], ";"), strings.ToLower(name))
	})
	key := aws.Credentials{AccessKeyID: m[1], SecretAccessKey: "secret-of-" + m[1]}
	err = v4.NewSigner().SignHTTP(r.Context(), key, signed, r.Header.Get("X-Amz-Content-Sha256"), "s3", m[2], date,
		func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true })
	return err == nil && signed.Header.Get("Authorization") == r.Header.Get("Authorization")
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
	key := strings.Trim(strings.TrimPrefix(r.URL.Path, "/acme"), "/")
	switch data, exists := b.objects[key]; {
	case !b.accepts(r), b.private && strings.HasPrefix(r.RemoteAddr, operatorIP+":"):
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
