package s3store

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestUploadChecksum(t *testing.T) {
	const md5, crc32 = `MD5 "JfnnlDI7RTiF9RgfG2JNCw==", CRC-32 ""`, `MD5 "", CRC-32 "y/Q5Jg=="`
	uploads := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("session") {
			io.WriteString(w, "<CreateSessionResult><Credentials><AccessKeyId>a</AccessKeyId><SecretAccessKey>b</SecretAccessKey>"+
				"<SessionToken>c</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></CreateSessionResult>")
			return
		}
		body, _ := io.ReadAll(r.Body)
		uploads <- fmt.Sprintf("%s: MD5 %q, CRC-32 %q", body, r.Header.Get("Content-MD5"), r.Header.Get("X-Amz-Checksum-Crc32"))
	}))
	defer server.Close()
	for bucket, want := range map[string]string{"backups": md5, "backups--use1-az4--x-s3": crc32, "backups--use1-az4--xa-s3": crc32} {
		s, err := Open(t.Context(), Scheme+bucket, server.URL, false)
		if err == nil {
			err = s.Put(t.Context(), "x", []byte("123456789"))
		}
		if err != nil {
			t.Fatalf("%s: %v", bucket, err)
		}
		if got := <-uploads; got != "123456789: "+want {
			t.Errorf("%s received %s, want %s", bucket, got, want)
		}
	}
}
