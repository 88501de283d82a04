package s3store

import (
	"net/http"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// lastURL is an HTTP client that sends nothing.
type lastURL string

func (u *lastURL) Do(r *http.Request) (*http.Response, error) {
	*u = lastURL(r.URL.Host + r.URL.Path)
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func TestAddressingStyle(t *testing.T) {
	for virtualHosted, want := range map[bool]lastURL{false: "localhost/backups/p/x", true: "backups.localhost/p/x"} {
		s, err := Open(t.Context(), "s3://backups/p", "https://localhost", virtualHosted)
		if err != nil {
			t.Fatal(err)
		}
		var got lastURL
		s.client = s3.New(s.client.Options(), func(o *s3.Options) { o.HTTPClient = &got })
		if err := s.Put(t.Context(), "x", nil); err != nil || got != want {
			t.Errorf("requested %s, %v; want %s", got, err, want)
		}
	}
}
