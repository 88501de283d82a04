package gateway

import (
	"bufio"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server"
)

// sign computes a SigV4 query signature by the algorithm's published steps, with nothing of the SDK: the canonical
// request, the string to sign, the derived key (AWS Signature Version 4, "Signing AWS API requests").
func sign(host string, query url.Values, secret, region string) string {
	date := query.Get("X-Amz-Date")
	scope := date[:8] + "/" + region + "/elasticache/aws4_request"
	empty := sha256.Sum256(nil)
	canonical := strings.Join([]string{
		"GET", "/", strings.ReplaceAll(query.Encode(), "+", "%20"), "host:" + host, "", "host", hex.EncodeToString(empty[:]),
	}, "\n")
	hashed := sha256.Sum256([]byte(canonical))
	text := strings.Join([]string{"AWS4-HMAC-SHA256", date, scope, hex.EncodeToString(hashed[:])}, "\n")
	mac := func(key []byte, s string) []byte {
		h := hmac.New(sha256.New, key)
		h.Write([]byte(s))
		return h.Sum(nil)
	}
	key := mac(mac(mac(mac([]byte("AWS4"+secret), date[:8]), region), "elasticache"), "aws4_request")
	return hex.EncodeToString(mac(key, text))
}

const (
	accessKey = "AKIDEXAMPLE"
	secretKid = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"
)

// TestIAMWithoutCredentials says where they could come from.
func TestIAMWithoutCredentials(t *testing.T) {
	i := &IAM{Cache: "orders", User: "app", Region: "eu-central-1", Credentials: credentials.NewStaticCredentialsProvider("", "", "")}
	if _, err := i.Token(t.Context()); err == nil || !strings.Contains(err.Error(), "set AWS_ACCESS_KEY_ID") {
		t.Errorf("a token without credentials: %v", err)
	}
	if _, err := i.credentials(valkey.AuthCredentialsContext{}); !neverSent(err) {
		t.Errorf("a new connection without credentials: %v, want that nothing was asked over it", err)
	}
}

func TestIAMToken(t *testing.T) {
	at := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	for _, session := range []string{"", "session/token+with=signs"} {
		for _, serverless := range []bool{false, true} {
			i := &IAM{Cache: "My-Cache", User: "app", Region: "eu-central-1", Serverless: serverless, Now: func() time.Time { return at },
				Credentials: credentials.NewStaticCredentialsProvider(accessKey, secretKid, session)}
			token, err := i.Token(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if strings.Contains(token, "://") || !strings.HasPrefix(token, "my-cache/?") {
				t.Fatalf("token %q: want it to begin with the cache's name in lower case", token)
			}
			query, err := url.ParseQuery(strings.TrimPrefix(token, "my-cache/?"))
			if err != nil {
				t.Fatal(err)
			}
			got := query.Get("X-Amz-Signature")
			query.Del("X-Amz-Signature")
			want := url.Values{
				"Action": {"connect"}, "User": {"app"}, "X-Amz-Expires": {"900"}, "X-Amz-Algorithm": {"AWS4-HMAC-SHA256"},
				"X-Amz-Credential": {accessKey + "/20260304/eu-central-1/elasticache/aws4_request"}, "X-Amz-Date": {"20260304T050607Z"},
				"X-Amz-SignedHeaders": {"host"},
			}
			if serverless {
				want.Set("ResourceType", "ServerlessCache")
			}
			if session != "" {
				want.Set("X-Amz-Security-Token", session)
			}
			if query.Encode() != want.Encode() {
				t.Errorf("query %s\nwant  %s", query.Encode(), want.Encode())
			}
			if signature := sign("my-cache", want, secretKid, "eu-central-1"); got != signature {
				t.Errorf("serverless %v, session %q: signature %s, want %s", serverless, session, got, signature)
			}
		}
	}
}

// newFront starts a proxy that passes commands on as rewrite returns them.
func newFront(t *testing.T, behind string, rewrite func(c net.Conn, args []string) []string) *faultproxy.Proxy {
	return newFrontAt(t, nil, behind, rewrite)
}

func newFrontAt(t *testing.T, at net.Listener, behind string, rewrite func(c net.Conn, args []string) []string) *faultproxy.Proxy {
	return faultproxy.Start(t, faultproxy.Options{Listener: at, Target: behind, Serve: func(l *faultproxy.Link) {
		l.Run(func() { forwardCommands(l, rewrite) }, func() { l.Copy(l.Client, l.Server, nil) })
	}})
}

func forwardCommands(l *faultproxy.Link, rewrite func(c net.Conn, args []string) []string) {
	for in := bufio.NewReader(l.Client); ; {
		args, err := resptest.ReadCommand(in)
		if err == nil {
			_, err = l.Server.Write(resptest.Encode(rewrite(l.Client, args)...))
		}
		if err != nil {
			return
		}
	}
}

// iamServer checks each login as the service does.
type iamServer struct {
	*faultproxy.Proxy
	now      atomic.Int64 // Unix seconds
	logins   atomic.Int64
	waited   sync.Map     // the connections that were asked to WAIT
	batchers atomic.Int64 // how many these are
}

func newIAMServer(t *testing.T, behind string) *iamServer {
	t.Helper()
	s := &iamServer{}
	s.now.Store(time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC).Unix())
	s.Proxy = newFront(t, behind, s.login)
	return s
}

// login answers logins, and lets everything else through.
func (s *iamServer) login(c net.Conn, args []string) []string {
	switch {
	case strings.EqualFold(args[0], "WAIT"):
		if _, known := s.waited.LoadOrStore(c, true); !known {
			s.batchers.Add(1)
		}
	case strings.EqualFold(args[0], "HELLO") && len(args) >= 5 && strings.EqualFold(args[2], "AUTH"):
		if !s.check(args[3], args[4]) {
			return []string{"AUTH", "nobody", "wrong"} // WRONGPASS in the server's own words
		}
		return append([]string{"HELLO", args[1]}, args[5:]...)
	case strings.EqualFold(args[0], "AUTH"):
		if len(args) == 3 && s.check(args[1], args[2]) {
			return []string{"SELECT", "0"} // +OK
		}
	}
	return args
}

// check verifies a token, its age included.
func (s *iamServer) check(user, token string) bool {
	s.logins.Add(1)
	host, query, ok := strings.Cut(token, "/?")
	q, err := url.ParseQuery(query)
	if !ok || err != nil || user != "app" || q.Get("User") != user || q.Get("Action") != "connect" || host != "my-cache" {
		return false
	}
	signature := q.Get("X-Amz-Signature")
	q.Del("X-Amz-Signature")
	at, err := time.Parse("20060102T150405Z", q.Get("X-Amz-Date"))
	age := s.now.Load() - at.Unix()
	if err != nil || age < -300 || age > 900 {
		return false
	}
	return subtle.ConstantTimeCompare([]byte(signature), []byte(sign(host, q, secretKid, "eu-central-1"))) == 1
}

// TestIAMOutage has AWS credentials fail for a time: connections that are logged in go on.
func TestIAMOutage(t *testing.T) {
	testenv.Integration(t)
	s := newIAMServer(t, redistest.Start(t).Addr())
	var out atomic.Bool
	var asked atomic.Int64
	given := credentials.NewStaticCredentialsProvider(accessKey, secretKid, "")
	iam := &IAM{Cache: "my-cache", User: "app", Region: "eu-central-1", Now: func() time.Time { return time.Unix(s.now.Load(), 0) }, relogin: 50 * time.Millisecond,
		Credentials: aws.CredentialsProviderFunc(func(ctx context.Context) (aws.Credentials, error) {
			if out.Load() {
				asked.Add(1)
				return aws.Credentials{}, errors.New("nobody answers")
			}
			return given.Retrieve(ctx)
		})}
	a := open(t, Options{Target: Target{Addr: s.Addr(), Mode: Single, IAM: iam}})
	a.send("t", "before")
	out.Store(true)
	testenv.Until(t, "logins without credentials", func() error {
		if got := asked.Load(); got < 3 {
			return fmt.Errorf("%d", got)
		}
		return nil
	})
	a.send("t", "meanwhile")
}

// TestIAMLogin logs in with tokens, anew on live connections, and after the service refused one that was too old.
func TestIAMLogin(t *testing.T) {
	testenv.Integration(t)
	s := newIAMServer(t, redistest.Start(t).Addr())
	clock := func() time.Time { return time.Unix(s.now.Load(), 0) }
	t.Setenv("AWS_ACCESS_KEY_ID", accessKey)
	t.Setenv("AWS_SECRET_ACCESS_KEY", secretKid)
	iam, err := NewIAM(t.Context(), "my-cache", "app", "eu-central-1", false)
	if err != nil {
		t.Fatal(err)
	}
	iam.Now, iam.relogin = clock, 50*time.Millisecond
	registry := prometheus.NewRegistry()
	a := openServer(t, Options{Target: Target{Addr: s.Addr(), Mode: Single, IAM: iam}, Registerer: registry}, server.Options{Registerer: registry, Gatherer: registry}, contact.Options{})
	a.send("t", "one")
	if age := a.metric("tercet_gateway_token_age_seconds"); age < 0 || age > 3600 {
		t.Errorf("the token is %v seconds old", age)
	}
	before := s.logins.Load()
	if before == 0 {
		t.Fatal("nobody logged in")
	}
	testenv.Until(t, "a login on a live connection", func() error {
		a.send("t", "more")
		if s.logins.Load() == before {
			return fmt.Errorf("still %d logins", before)
		}
		return nil
	})
	// Whatever was on its way when such a login is refused is told so, and may have been done: it is not repeated.
	ran := 0
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	err = a.g.up.call(ctx, false, func(c valkey.Client) error {
		ran++
		return c.Do(t.Context(), c.B().Auth().Username("nobody").Password("wrong").Build()).Error()
	})
	if ran != 1 || !errors.Is(err, errs.Of(errs.OutcomeUnknown)) {
		t.Errorf("a command ran %d times while a login was refused: %v", ran, err)
	}
	// A batcher that is busy all the time takes another connection before its login ends.
	testenv.Until(t, "a second connection that waits for replicas", func() error {
		a.send("t", "more", "Tercet-Durability", "all")
		if n := s.batchers.Load(); n < 2 {
			return fmt.Errorf("%d connections", n)
		}
		return nil
	})
	// Hours later, everything is cut: new connections need new tokens, and get them.
	s.now.Add(13 * 3600)
	s.Cut()
	testenv.Until(t, "a publish on new connections", func() error {
		if r := a.call("POST", "/api/v3/topic/t", "later"); r.status != 201 {
			return fmt.Errorf("%d %s", r.status, r.body)
		}
		return nil
	})
	// A wrong secret is refused, in words that do not show it.
	bad := *iam
	bad.Credentials = credentials.NewStaticCredentialsProvider(accessKey, "wrong", "")
	_, err = Open(t.Context(), Options{Target: Target{Addr: s.Addr(), Mode: Single, IAM: &bad}})
	if err == nil || !strings.Contains(err.Error(), "WRONGPASS") || strings.Contains(err.Error(), "X-Amz") {
		t.Errorf("a wrong secret: %v", err)
	}
}
