package e2e

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestTokens presents every kind of credential that must not work, and some that do, to the leader and to a follower of
// three processes: static tokens with their scopes and limits, and tokens of an issuer whose keys the nodes fetch. The
// unmodified @vercel/queue client presents some as well.
func TestTokens(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	ca := testcert.New(t, t.TempDir())
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	var fetches atomic.Int64
	issuer := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fetches.Add(1)
		_ = json.NewEncoder(w).Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{KeyID: "k1", Key: &key.PublicKey, Use: "sig"}}})
	}))
	issuer.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue("issuer", "127.0.0.1").TLS}}
	issuer.StartTLS()
	t.Cleanup(issuer.Close)

	hash := func(secret string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(secret))) }
	config := filepath.Join(t.TempDir(), "tercet.yaml")
	if err := os.WriteFile(config, fmt.Appendf(nil, `auth:
  tokens:
    - {name: all, sha256: %s, scopes: ["publish", "receive", "admin"]}
    - {name: orders, sha256: %s, scopes: ["publish:orders-*"]}
    - {name: slow, sha256: %s, scopes: ["publish"], limits: {requests-per-second: 0.001, burst: 2}}
    - {name: small, sha256: %s, scopes: ["publish"], limits: {bytes-per-day: 250}}
  oidc:
    - {issuer: %q, audience: tercet, jwks-url: %q, scopes: ["publish"], claims: {}}
`, hash("all-secret"), hash("orders-secret"), hash("slow-secret"), hash("small-secret"), issuer.URL, issuer.URL+"/keys"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := harness.Start(t, harness.Options{
		Args: []string{"--config", config}, Token: "all-secret",
		Wrap: func(string) []string { return []string{"env", "SSL_CERT_FILE=" + ca.CertFile} },
	})

	jwt := func(alg jose.SignatureAlgorithm, kid string, key any, change func(map[string]any)) string {
		claims := map[string]any{"iss": issuer.URL, "aud": "tercet", "sub": "s", "exp": time.Now().Add(time.Hour).Unix()}
		if change != nil {
			change(claims)
		}
		signer, err := jose.NewSigner(jose.SigningKey{Algorithm: alg, Key: key}, (&jose.SignerOptions{}).WithHeader("kid", kid))
		if err != nil {
			t.Fatal(err)
		}
		payload, err := json.Marshal(claims)
		if err != nil {
			t.Fatal(err)
		}
		jws, err := signer.Sign(payload)
		if err != nil {
			t.Fatal(err)
		}
		text, err := jws.CompactSerialize()
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	with := func(name string, value any) func(map[string]any) {
		return func(claims map[string]any) { claims[name] = value }
	}
	good := jwt(jose.ES256, "k1", key, nil)
	_, rest, _ := strings.Cut(good, ".")
	payload, _, _ := strings.Cut(rest, ".")
	stranger, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	public := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})

	followers, leader := c.Followers()
	for _, target := range []struct {
		role string
		node *harness.Node
	}{{"leader", leader}, {"follower", followers[0]}} {
		t.Run(target.role, func(t *testing.T) {
			cl := client(t, target.node)
			send := func(topic, authorization string) harness.Answer {
				cl.Header = http.Header{}
				if authorization != "" {
					cl.Header.Set("Authorization", authorization)
				}
				return cl.Publish(t.Context(), topic, make([]byte, 100), nil).Answer
			}
			before, begun := fetches.Load(), time.Now()
			for name, authorization := range map[string]string{
				"none": "", "an empty one": "Bearer ", "no scheme": "all-secret", "another scheme": "Basic YWxsOnNlY3JldA==", "Bearer twice": "Bearer Bearer all-secret",
				"its hash": "Bearer " + hash("all-secret"), "a prefix": "Bearer all-secre", "a long one": "Bearer " + strings.Repeat("a", 50<<10),
				"expired":                       "Bearer " + jwt(jose.ES256, "k1", key, with("exp", time.Now().Add(-time.Hour).Unix())),
				"not yet valid":                 "Bearer " + jwt(jose.ES256, "k1", key, with("nbf", time.Now().Add(time.Hour).Unix())),
				"another audience":              "Bearer " + jwt(jose.ES256, "k1", key, with("aud", "other")),
				"another issuer":                "Bearer " + jwt(jose.ES256, "k1", key, with("iss", issuer.URL+"/")),
				"no signature":                  "Bearer " + base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + payload + ".",
				"the public key as a secret":    "Bearer " + jwt(jose.HS256, "k1", public, nil),
				"a stranger's signature":        "Bearer " + jwt(jose.ES256, "k1", stranger, nil),
				"a key id that looks like path": "Bearer " + jwt(jose.ES256, "../../etc/passwd", stranger, nil),
			} {
				want(t, name, send("t", authorization), http.StatusUnauthorized, "unauthorized")
			}
			for i := range 100 {
				want(t, "an unknown key id", send("t", "Bearer "+jwt(jose.ES256, fmt.Sprint("unknown-", i), stranger, nil)), http.StatusUnauthorized, "unauthorized")
			}
			want(t, "a good token of the issuer", send("t", "Bearer "+good), http.StatusCreated, "")
			if n := fetches.Load() - before; n > 2+int64(time.Since(begun)/time.Minute) { // one a minute, and a minute may begin
				t.Errorf("the issuer's keys were fetched %d times", n)
			}

			want(t, "a static token", send("t", "Bearer all-secret"), http.StatusCreated, "")
			want(t, "a topic of the token", send("orders-1", "Bearer orders-secret"), http.StatusCreated, "")
			want(t, "another topic", send("bills", "Bearer orders-secret"), http.StatusForbidden, "forbidden")
		})
	}
	// Limits are the cluster's: the third request is one too many, whichever nodes had the others.
	for name, row := range map[string]struct{ token, code string }{"requests": {"slow-secret", "rate_limited"}, "bytes a day": {"small-secret", "quota_exceeded"}} {
		uncounted := 0 // by the leader
		for i, n := range []*harness.Node{followers[0], leader, followers[1], leader} {
			cl := client(t, n)
			cl.Header = http.Header{"Authorization": {"Bearer " + row.token}}
			var a harness.Answer
			// A node that does not hear of the leader for half a second counts by itself: then one more is allowed.
			for again := true; again; {
				begun := time.Now()
				a = cl.Publish(t.Context(), "t", make([]byte, 100), nil).Answer
				if a.Outcome == harness.OK && time.Since(begun) >= 500*time.Millisecond {
					uncounted++
				}
				again = i >= 2 && a.Outcome == harness.OK && uncounted > 0
				if again {
					uncounted--
				}
			}
			if i < 2 {
				want(t, name, a, http.StatusCreated, "")
				continue
			}
			want(t, name, a, http.StatusTooManyRequests, row.code)
			if a.RetryAfter() <= 0 {
				t.Errorf("%s: no Retry-After", name)
			}
		}
	}
	for _, release := range sdkReleases {
		runNode(t, "tokens.test.mjs", 2, "TERCET_SDK="+release, "VERCEL_OIDC_TOKEN="+good, "TERCET_NODES=leader="+leader.URL()+",follower="+followers[0].URL())
	}
}
