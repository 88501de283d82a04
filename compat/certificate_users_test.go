package compat

import (
	"bufio"
	"crypto/tls"
	"io"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/internal/testing/testcert"
)

// TestCertificateUsers: with CertificateUsers a client is the user that its certificate names, if that one is on.
func TestCertificateUsers(t *testing.T) {
	a := testcert.New(t, t.TempDir())
	users, err := acl.Parse(strings.NewReader("user alice on >secret ~* +@all\nuser bob off ~* +@all\nuser default off\n"))
	if err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{Certificates: []tls.Certificate{a.Issue("node", "127.0.0.1").TLS}, ClientCAs: a.Pool, ClientAuth: tls.VerifyClientCertIfGiven}
	for _, mapped := range []bool{true, false} {
		_, addr := start(t, Options{Users: users, UsersFrom: "users.acl", TLS: config, CertificateUsers: mapped})
		for name, want := range map[string]string{"alice": "$5|alice", "bob": "-NOAUTH Authentication required.", "nobody": "-NOAUTH Authentication required.", "": "-NOAUTH Authentication required."} {
			if !mapped {
				want = "-NOAUTH Authentication required."
			}
			client0 := &tls.Config{RootCAs: a.Pool, ServerName: "127.0.0.1"}
			if name != "" {
				client0.Certificates = []tls.Certificate{a.Issue(name).TLS}
			}
			nc, err := tls.Dial("tcp", addr, client0)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { nc.Close() })
			nc.SetDeadline(time.Now().Add(2 * time.Minute))
			c := &client{t, nc, bufio.NewReader(nc)}
			if got := c.do("ACL", "WHOAMI"); got != want {
				t.Errorf("a certificate for %q, mapped %v: ACL WHOAMI is %s, want %s", name, mapped, got, want)
			}
			c.want("AUTH alice secret", "+OK")
			c.want("ACL WHOAMI", "$5|alice")
		}
	}
	// Who says nothing at all does not keep a place.
	_, addr := start(t, Options{Users: users, UsersFrom: "users.acl", TLS: config, CertificateUsers: true, Limits: Limits{LoginTimeout: 100 * time.Millisecond}})
	silent := dial(t, addr)
	if b, err := io.ReadAll(silent.r); len(b) > 7 || err != nil && strings.Contains(err.Error(), "timeout") {
		t.Errorf("a client without a handshake: %q, %v", b, err)
	}
}
